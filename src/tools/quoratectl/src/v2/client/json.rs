//! Parses responses in JSON.

use serde::de::DeserializeOwned;

use super::error::V2CallError;

/// Reads a value.
pub fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, V2CallError> {
    serde_json::from_slice(body)
        .map_err(|error| V2CallError::Response(format!("invalid JSON ({error}): does the endpoint serve the v2 API?")))
}
