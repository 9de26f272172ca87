//! The lists of the workload `lists`. Each key `l…` holds a list of unique elements, and an append writes the whole
//! list anew.
//!
//! A client that appends compares the key's revision first, which proves that it has seen the newest list. So each
//! version of a list is the previous version plus one element, and its last element tells which call wrote it. The
//! checker `append_cycles` relies on this rule.

use bytes::Bytes;

/// The first key of the range that contains all lists.
pub const FIRST_KEY: &[u8] = b"l";
/// The end of the range that contains all lists.
pub const END_KEY: &[u8] = b"m";

/// The key of list number `number`.
pub fn key_name(number: u64) -> Bytes {
    format!("l{number:03}").into()
}

/// True if the key holds a list: an `l` followed by a number.
pub fn is_list(key: &[u8]) -> bool {
    matches!(key, [b'l', number @ ..] if number.len() >= 3 && number.iter().all(u8::is_ascii_digit))
}

/// Encodes a list as a value.
pub fn encode<T: AsRef<[u8]>>(elements: &[T]) -> Bytes {
    let mut value = vec![b'['];
    for (index, element) in elements.iter().enumerate() {
        if index > 0 {
            value.push(b' ');
        }
        value.extend_from_slice(element.as_ref());
    }
    value.push(b']');
    value.into()
}

/// Decodes a list. `None` if the value is not a list. A written list has at least one element.
pub fn decode(value: &Bytes) -> Option<Vec<Bytes>> {
    let row = value.strip_prefix(b"[")?.strip_suffix(b"]")?;
    let elements: Vec<Bytes> = row.split(|&byte| byte == b' ').map(|element| value.slice_ref(element)).collect();
    elements.iter().all(|element| !element.is_empty()).then_some(elements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_list_can_be_read_and_a_cut_one_cannot() {
        let value = encode(&["c1.1/0", "c2.7/3"]);
        assert_eq!(decode(&value).unwrap(), ["c1.1/0", "c2.7/3"]);
        assert_eq!(decode(&value.slice(..value.len() - 1)), None);
        assert_eq!(decode(&Bytes::from("[a  b]")), None);
        assert_eq!(decode(&Bytes::from("[]")), None);
    }

    #[test]
    fn only_numbered_keys_are_lists() {
        assert!(is_list(&key_name(7)) && is_list(&key_name(70_000)));
        assert!(!is_list(b"l") && !is_list(b"lock") && !is_list(b"k007") && !is_list(b"l00a"));
    }
}
