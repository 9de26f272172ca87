//! Turns the bytes of an input into decisions: sizes, choices and contents. Each fuzz target reads its input through
//! it.

/// The rest of an input. Methods take numbers and bytes from its front; after its end all numbers are 0.
pub struct FuzzInput<'a> {
    rest: &'a [u8],
}

impl<'a> FuzzInput<'a> {
    /// Starts at the beginning of `input`.
    pub fn new(input: &'a [u8]) -> Self {
        Self { rest: input }
    }

    /// True if the input is used up.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Takes one byte.
    pub fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.rest.split_first() else { return 0 };
        self.rest = rest;
        *first
    }

    /// Takes two bytes as a number.
    pub fn number(&mut self) -> usize {
        usize::from(self.byte()) | usize::from(self.byte()) << 8
    }

    /// Takes a number in `0..limit`; 0 if the limit is 0.
    pub fn below(&mut self, limit: usize) -> usize {
        let number = self.number() | self.number() << 16;
        number.checked_rem(limit).unwrap_or(0)
    }

    /// Takes at most `len_bytes` bytes.
    pub fn bytes(&mut self, len_bytes: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(len_bytes.min(self.rest.len()));
        self.rest = rest;
        taken
    }
}
