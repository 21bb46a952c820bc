//! [`Buffers`]: what a connection may hold outside the budgets.

/// How much a connection may buffer in each direction without asking a budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Buffers {
    /// 64 to 128 KiB, so that ordinary requests and responses never wait.
    #[default]
    Wide,
    /// [`NARROW_BUFFER_BYTES`]. Larger messages take more round trips and system calls.
    Narrow,
}

pub const NARROW_BUFFER_BYTES: usize = 8 << 10;

impl Buffers {
    /// Returns the size of a buffer that has `wide_bytes` if the node can afford that.
    pub fn limit(self, wide_bytes: usize) -> usize {
        match self {
            Self::Wide => wide_bytes,
            Self::Narrow => wide_bytes.min(NARROW_BUFFER_BYTES),
        }
    }
}
