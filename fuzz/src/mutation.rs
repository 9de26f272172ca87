//! Makes inputs for parsers from other ones.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng as _;

/// One of this many inputs is also run in a long form.
const STRETCHED_ONE_OF: u32 = 256;

/// At this length, a cost that grows with the square is far above every allowance.
const STRETCHED_BYTES: usize = 128 << 10;

/// The longest piece that is repeated, or that one change touches.
const PIECE_BYTES_MAX: usize = 48;

/// One of the examples with up to three changes. The first byte, which chooses the parser, stays.
pub fn changed_example(examples: &[Vec<u8>], rng: &mut ChaCha8Rng) -> Vec<u8> {
    let mut below = |limit: usize| rng.next_u64() as usize % limit;
    let mut input = examples[below(examples.len())].clone();
    for _ in 0..below(4) {
        let start = 1 + below(input.len());
        let end = input.len().min(start + below(3) * below(PIECE_BYTES_MAX / 2));
        let other = &examples[below(examples.len())];
        let from = below(other.len());
        let new = match below(3) {
            0 => vec![below(256) as u8],
            1 => other[from..other.len().min(from + below(PIECE_BYTES_MAX))].to_vec(),
            _ => Vec::new(),
        };
        input.splice(start..end, new);
    }
    input
}

/// For a few inputs, a long form in which one piece is repeated. Short inputs are much faster, but hide what a parser
/// costs. A checksum of the input decides everything, so a saved input fails again.
pub fn stretched(text: &[u8]) -> Option<Vec<u8>> {
    let checksum = crc32c::crc32c(text);
    if text.is_empty() || !checksum.is_multiple_of(STRETCHED_ONE_OF) {
        return None;
    }
    let (before, rest) = text.split_at((checksum >> 16) as usize % text.len());
    let longest = &rest[..rest.len().min(PIECE_BYTES_MAX)];
    // The piece from one separator to the next is an element of a list.
    let element = longest[1..].iter().position(|byte| *byte == rest[0]).filter(|_| checksum & 1 << 8 == 0);
    let piece = &longest[..=element.unwrap_or((checksum >> 10) as usize % longest.len())];
    // A number makes the names in the pieces differ.
    let number_at = piece.iter().position(u8::is_ascii_alphanumeric).filter(|_| checksum & 1 << 9 == 0);
    let mut long = before.to_vec();
    while long.len() < STRETCHED_BYTES {
        let (head, tail) = piece.split_at(number_at.map_or(0, |at| at + 1));
        let number = number_at.map(|_| long.len().to_string()).unwrap_or_default();
        long.extend([head, number.as_bytes(), tail].concat());
    }
    long.extend(rest);
    Some(long)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_lists_are_stretched_to_many_different_elements() {
        let long = (0..100_000).filter_map(|number| stretched(format!("t;a=1;b={number}").as_bytes()));
        let is_list = |long: Vec<u8>| {
            let text = String::from_utf8(long).unwrap();
            let names: Option<Vec<_>> = text.split(';').skip(1).map(|pair| Some(pair.split_once('=')?.0)).collect();
            names.is_some_and(|names| names.len() > 10_000 && names.windows(2).all(|two| two[0] != two[1]))
        };
        assert!(long.into_iter().any(is_list));
    }
}
