//! The tables that make the search fast. They tell values apart by 64 bits of a hash.

use std::cell::RefCell;
use std::hash::{BuildHasher as _, BuildHasherDefault, Hash, Hasher};
use std::sync::LazyLock;

use quorate_reconciler::record::Record;

#[expect(clippy::disallowed_types, reason = "this hasher has no seed")]
pub type Table<T> = std::collections::HashMap<u64, T, BuildHasherDefault<Mix>>;

/// The standard hasher would take most of the search's time.
#[derive(Default)]
pub struct Mix(u64);

impl Hasher for Mix {
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        let rest = (!rest.is_empty()).then(|| rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        words.iter().for_each(|word| self.write_u64(u64::from_le_bytes(*word)));
        rest.into_iter().for_each(|word| self.write_u64(word));
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word ^ 0x243f_6a88_85a3_08d3) * 0x9e37_79b9_7f4a_7c15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

pub fn key(value: &impl Hash) -> u64 {
    BuildHasherDefault::<Mix>::default().hash_one(value)
}

/// Up to `MAX` recent results of one pure function.
pub struct Memo<T, const MAX: usize>(RefCell<Table<T>>);

impl<T, const MAX: usize> Default for Memo<T, MAX> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T: Clone, const MAX: usize> Memo<T, MAX> {
    pub fn get(&self, argument: &impl Hash, function: impl FnOnce() -> T) -> T {
        let mut results = self.0.borrow_mut();
        if results.len() == MAX {
            results.clear();
        }
        results.entry(key(argument)).or_insert_with(function).clone()
    }
}

/// A member's real record, which is copied and compared by its address.
#[derive(Clone, Copy, Debug, Eq)]
pub struct Noted(&'static Record);

static NOTHING: LazyLock<Record> = LazyLock::new(Record::default);

impl Noted {
    pub fn with(self, change: impl FnOnce(&mut Record)) -> Self {
        thread_local!(static ALL: Memo<&'static Record, { usize::MAX }> = Memo::default());
        let mut record = self.0.clone();
        change(&mut record);
        record.continued.tokens.sort();
        record.continued.tokens.dedup();
        match [self.0, &*NOTHING].into_iter().find(|known| **known == record) {
            Some(known) => Self(known),
            None => Self(
                ALL.with(|all| all.get(&quorate_reconciler::wire::encode(&record), || &*Box::leak(Box::new(record)))),
            ),
        }
    }
}

impl Default for Noted {
    fn default() -> Self {
        Self(&NOTHING)
    }
}

impl std::ops::Deref for Noted {
    type Target = Record;

    fn deref(&self) -> &Record {
        self.0
    }
}

impl PartialEq for Noted {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.0, other.0)
    }
}

impl Hash for Noted {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        std::ptr::hash(self.0, hasher);
    }
}
