//! Gives any bytes to this crate's parsers. Each function panics if a parser misbehaves.

use crate::server::journal;

/// Reads `text` as a form. As the value of a field it must arrive unchanged.
pub fn form(text: &str) {
    let _ = crate::form::value(text, "value");
    assert_eq!(crate::form::value(&crate::form::encode("value", text), "value").as_deref(), Some(text));
}

/// Reads the server's file, as it is and with a valid checksum before each line.
pub fn journal(contents: &[u8]) {
    let sealed = |line: &[u8]| [format!("{:08x} ", crc32c::crc32c(line)).as_bytes(), line, b"\n"].concat();
    let sealed: Vec<u8> = contents.split(|byte| *byte == b'\n').flat_map(sealed).collect();
    let _ = (journal::read(contents), journal::read(&sealed));
}
