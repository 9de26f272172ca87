//! Decodes HPACK's Huffman code (RFC 7541, appendix B), so that `header_block` can check `:authority` fields.
//!
//! Only the characters with the shorter codes are known here: NUL, and printable ASCII without the backslash. A valid
//! authority has no others.
//!
//! The code is canonical: codes of the same length are consecutive numbers in the order of their characters, and the
//! next length continues from there. So the characters of each length, in order, define the whole code.

/// Code lengths in bits, each with its characters. All other bytes have longer codes.
const CHARACTERS: [(u32, &[u8]); 10] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
];

/// Decodes `coded`. `None` if it contains a character that is not in [`CHARACTERS`], or wrong padding.
pub(crate) fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(coded.len() * 8 / 5);
    let bit_count = coded.len() as u32 * 8;
    let bit = |at: u32| u32::from(coded[(at / 8) as usize] >> (7 - at % 8) & 1);
    let (mut at, mut code, mut code_bits) = (0, 0, 0);
    'characters: while at < bit_count {
        let mut first = 0;
        let mut first_bits = CHARACTERS[0].0;
        for (bits, characters) in CHARACTERS {
            first <<= bits - first_bits;
            first_bits = bits;
            while code_bits < bits {
                if at == bit_count {
                    // The rest is padding, which must consist of ones.
                    return (code_bits < 8 && code + 1 == 1 << code_bits).then_some(text);
                }
                code = code << 1 | bit(at);
                code_bits += 1;
                at += 1;
            }
            if let Some(character) = characters.get((code - first) as usize) {
                text.push(*character);
                (code, code_bits) = (0, 0);
                continue 'characters;
            }
            first += characters.len() as u32;
        }
        return None;
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_of_the_rfc_are_decoded() {
        for (coded, text) in [
            (&b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"[..], "www.example.com"),
            (b"\xa8\xeb\x10\x64\x9c\xbf", "no-cache"),
            (b"\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f", "custom-key"),
            (b"\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3", "https://www.example.com"),
            (
                b"\x94\xe7\x82\x1d\xd7\xf2\xe6\xc7\xb3\x35\xdf\xdf\xcd\x5b\x39\x60\xd5\xaf\x27\x08\x7f\x36\x72\xc1\xab\
                  \x27\x0f\xb5\x29\x1f\x95\x87\x31\x60\x65\xc0\x03\xed\x4e\xe5\xb1\x06\x3d\x50\x07",
                "foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1",
            ),
            (b"", ""),
        ] {
            assert_eq!(decode(coded).as_deref(), Some(text.as_bytes()));
        }
    }

    #[test]
    fn codes_of_other_bytes_and_wrong_padding_are_refused() {
        // A backslash (19 bits), the end-of-string symbol, a whole byte of padding, and padding with a zero.
        for coded in [&b"\xff\xfe\x1f"[..], b"\xff\xff\xff\xff", b"\x07\xff", b"\x00"] {
            assert_eq!(decode(coded), None, "{coded:x?}");
        }
    }
}
