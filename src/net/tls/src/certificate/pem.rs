//! Splits a PEM file into its blocks. As in Go, a block may have any label and headers, and a damaged block is
//! skipped. rustls's reader refuses the whole file then, and hides blocks whose labels it does not know.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// One block of a PEM file.
pub struct Block {
    /// The words after `BEGIN`.
    pub label: String,
    /// True if the label or a header says that the content needs a password.
    pub is_encrypted: bool,
    /// The decoded content.
    pub der: Vec<u8>,
}

/// The content of a PEM file.
#[derive(Default)]
pub struct PemFile {
    /// The complete blocks, in their order.
    pub blocks: Vec<Block>,
    /// How many blocks are cut off, or are not base64.
    pub damaged: usize,
}

impl PemFile {
    /// Reads the blocks of a file. Text between them is ignored.
    pub fn read(file: &[u8]) -> PemFile {
        let mut found = PemFile::default();
        // The block that has begun, and its base64 so far.
        let mut open: Option<(Block, String)> = None;
        for line in encoding_rs::UTF_8.decode(file).0.split(['\n', '\r']) {
            // Files that were joined may each have begun with a byte order mark.
            let line = line.trim_start_matches('\u{feff}').trim_end();
            if let Some(label) = line.strip_prefix("-----BEGIN ") {
                let label = label.trim_end_matches('-').to_owned();
                let block = Block { is_encrypted: label.starts_with("ENCRYPTED "), label, der: Vec::new() };
                found.damaged += usize::from(open.replace((block, String::new())).is_some());
            } else if let Some(end) = line.strip_prefix("-----END ") {
                let Some((block, base64)) = open.take() else { continue };
                match BASE64.decode(base64) {
                    Ok(der) if end.starts_with(&block.label) => found.blocks.push(Block { der, ..block }),
                    _ => found.damaged += 1,
                }
            } else if let Some((block, base64)) = &mut open {
                match line.split_once(':') {
                    Some((name, value)) => block.is_encrypted |= name == "Proc-Type" && value.contains("ENCRYPTED"),
                    None => base64.extend(line.split_ascii_whitespace()),
                }
            }
        }
        found.damaged += usize::from(open.is_some());
        found
    }
}
