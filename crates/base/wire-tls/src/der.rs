//! [`Der`]: reads the elements of X.690's distinguished encoding, as far as X.509 uses it.

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const BMP_STRING: u8 = 0x1e;
pub(crate) const SEQUENCE: u8 = 0x30;

/// A series of elements. It ends at the first one that is malformed.
#[derive(Clone, Debug)]
pub(crate) struct Der<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Der<'a> {
    /// The tag and the contents.
    type Item = (u8, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let [tag, first, rest @ ..] = self.0 else { return None };

        // A length below 128 is one byte. Otherwise the first byte says how many follow.
        let (length, rest) = match *first {
            short @ ..=0x7f => (usize::from(short), rest),
            long @ 0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(long - 0x80))?;
                (digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };

        let (contents, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((*tag, contents))
    }
}

impl<'a> Der<'a> {
    /// Takes the next element if it has this tag, and returns its contents.
    pub(crate) fn read(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.0.first() != Some(&tag) {
            return None;
        }
        self.next().map(|(_, contents)| contents)
    }

    /// Takes a sequence, and returns its elements.
    pub(crate) fn sequence(&mut self) -> Option<Self> {
        self.read(SEQUENCE).map(Self)
    }

    /// Takes a sequence, and returns it with its tag and length.
    pub(crate) fn encoded_sequence(&mut self) -> Option<&'a [u8]> {
        let before = self.0;
        self.read(SEQUENCE)?;
        Some(&before[..before.len() - self.0.len()])
    }
}

/// The outer form of certificates and revocation lists (RFC 5280, 4.1 and 5.1).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signed<'a> {
    /// What is signed, with its tag and length.
    pub(crate) message: &'a [u8],
    pub(crate) algorithm: &'a [u8],
    pub(crate) signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut parts = Der(bytes).sequence()?;
        let message = parts.encoded_sequence()?;
        let algorithm = parts.read(SEQUENCE)?;
        // The first byte counts the unused bits.
        let signature = parts.read(BIT_STRING)?.strip_prefix(&[0])?;

        Some(Self { message, algorithm, signature })
    }
}
