//! Reader that turns a fuzzer's bytes into choices. Bytes past the end read as zero, so every input is valid.

/// The unread rest of a fuzzer's input.
pub struct FuzzInput<'a>(&'a [u8]);

impl<'a> FuzzInput<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        FuzzInput(bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        self.take(1).first().copied().unwrap_or(0)
    }

    pub fn next_u32(&mut self) -> u32 {
        let mut word = [0; 4];
        for (to, from) in word.iter_mut().zip(self.take(4)) {
            *to = *from;
        }
        u32::from_be_bytes(word)
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: usize) -> usize {
        usize::from(self.byte()) % bound
    }

    /// Reads at most `max_len` bytes.
    pub fn take(&mut self, max_len: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(max_len.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Reads a two-byte length and then up to that many bytes.
    pub fn chunk(&mut self) -> &'a [u8] {
        let length = usize::from(self.byte()) << 8 | usize::from(self.byte());
        self.take(length)
    }

    /// Reads all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
}

/// Builds an input that `FuzzInput::chunk` splits into these parts again.
pub fn encode_chunks<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for chunk in chunks {
        let length = u16::try_from(chunk.len()).unwrap_or(u16::MAX);
        bytes.extend(length.to_be_bytes());
        bytes.extend_from_slice(&chunk[..usize::from(length)]);
    }
    bytes
}
