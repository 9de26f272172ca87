//! Splits DER, the binary encoding of certificates, into its elements. It never reads beyond its input.
//!
//! It gives the raw bytes of subjects, algorithm identifiers and name constraints. It is written by hand because
//! `x509_parser` does not give the raw bytes of all of them.

/// The tag of a sequence.
pub const SEQUENCE: u8 = 0x30;

/// The first element of some DER.
pub struct DerElement<'a> {
    /// The tag, which tells the element's type.
    pub tag: u8,
    /// The bytes of the element, without tag and length.
    pub content: &'a [u8],
    /// The bytes after the element.
    pub rest: &'a [u8],
}

/// Reads the first element of `der`. `None` if there is none, or if it is not complete.
pub fn element(der: &[u8]) -> Option<DerElement<'_>> {
    let (&tag, rest) = der.split_first()?;
    let (first, rest) = rest.split_first()?;
    let (len, rest) = match first {
        0..=0x7f => (usize::from(*first), rest),
        0x81..=0x84 => {
            let (bytes, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (bytes.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(len)?;
    Some(DerElement { tag, content, rest })
}

/// The elements of a list one after the other. An item is `None` if the rest of the list is damaged.
pub fn elements(mut der: &[u8]) -> impl Iterator<Item = Option<DerElement<'_>>> {
    std::iter::from_fn(move || {
        if der.is_empty() {
            return None;
        }
        let next = element(der);
        der = next.as_ref().map_or(&[], |next| next.rest);
        Some(next)
    })
}
