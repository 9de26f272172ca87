//! Work on the database that no entry asks for: packing old rows, giving space back, and verifying.

pub(crate) mod carry_over;
pub(crate) mod defragment;
pub(crate) mod scrub;
pub(crate) mod trim;
pub(crate) mod upkeep;
pub(crate) mod verify;
