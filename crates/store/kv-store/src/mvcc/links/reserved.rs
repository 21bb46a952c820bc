//! Links that are added out of order: a large deletion reserves them, and its
//! [sweep](crate::mvcc::sweeps) fills them in while later records get theirs.
//!
//! No search reaches a link before it is filled, because no version has its number yet.

use kv_proto::Revision;

use super::{CHUNK_LINKS, Chain, Chunk, FAR, Link, Links, PackedLink, Previous};

impl Links {
    /// Reserves the links of the next `count` records, which are deletions at this revision.
    pub(crate) fn reserve(&mut self, count: u64, revision: Revision) {
        self.unfilled += count;
        let Previous { seq: previous, superseded_bytes } = Previous::NONE;
        let mut seq = self.next();
        let end = seq + count;

        while seq < end {
            // The memory of a whole chunk is not touched before it is filled. The last chunk must
            // have its length, because that tells the number of the next record.
            if (seq - self.first).is_multiple_of(CHUNK_LINKS as u64) {
                self.chunks.push_back(Chunk::new(revision));
                if end - seq > CHUNK_LINKS as u64 {
                    seq += CHUNK_LINKS as u64;
                    continue;
                }
            }
            self.add(Link { seq, revision, previous, superseded_bytes, skip: 0 });
            seq += 1;
        }
    }

    /// The number of reserved links that are not filled.
    pub(crate) fn unfilled(&self) -> u64 {
        self.unfilled
    }

    /// Fills in the first reserved link: the record `seq` deletes `key`. `chain` belongs to the
    /// key.
    pub(crate) fn fill(&mut self, seq: u64, previous: Previous, key: &[u8], chain: &mut Chain) {
        let skip = self.skip(seq, previous.seq, *chain);
        chain.push(skip);
        let superseded_bytes = previous.superseded_bytes;
        let distance = self.distance(seq, previous.seq);

        let (chunk, at) = self.place(seq);
        if at == chunk.links.len() {
            // `reserve` left this chunk empty, with the revision of the deletion as its base.
            chunk.links.push(PackedLink {
                revision: 0,
                previous: distance,
                superseded_bytes,
                skip,
            });
        } else {
            let link = &mut chunk.links[at];
            *link = PackedLink { previous: distance, superseded_bytes, skip, ..*link };
        }

        chunk.superseded += 1;
        chunk.superseded_bytes += u64::from(superseded_bytes);
        self.superseded += 1;
        self.superseded_bytes += u64::from(superseded_bytes);
        self.mark_deletion(seq, key);
        self.unfilled -= 1;
    }

    /// Links the first record of the chain that ends at `latest` to the record `deletion` of the
    /// same key.
    pub(crate) fn join(&mut self, latest: u64, deletion: u64) {
        let mut first = latest;
        while let Some(link) = self.get(first).filter(|link| link.previous < link.seq) {
            first = if link.skip > 0 { first - u64::from(link.skip) } else { link.previous };
        }

        let distance = self.distance(first, deletion);
        let (chunk, at) = self.place(first);
        chunk.links[at].previous = distance;
    }

    /// Returns the distance from `seq` back to `previous`, for a packed link. Records a far one.
    fn distance(&mut self, seq: u64, previous: u64) -> u32 {
        let distance = u32::try_from(seq - previous).unwrap_or(FAR);
        if distance == FAR {
            self.far.insert(seq, previous);
        }
        distance
    }

    /// Returns the chunk of a link that is not removed, and its index there.
    pub(super) fn place(&mut self, seq: u64) -> (&mut Chunk, usize) {
        let at = usize::try_from(seq - self.first).unwrap_or(usize::MAX);
        (&mut self.chunks[at / CHUNK_LINKS], at % CHUNK_LINKS)
    }
}
