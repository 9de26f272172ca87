//! Counts what entries did to keys. The member takes the counts after each batch of entries, for its metrics.
//!
//! An operation inside a transaction counts like the same operation alone. An entry with more than one operation also
//! counts as a transaction, as in etcd (`server/storage/mvcc/metrics_txn.go`).

/// Numbers of operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Ranges that were read by entries.
    pub ranges: u64,
    /// Keys that were put.
    pub puts: u64,
    /// The size of the keys and values that were put, in bytes.
    pub put_bytes: u64,
    /// Delete requests, and keys that were deleted with their lease.
    pub deletes: u64,
    /// Entries with more than one of these operations.
    pub txns: u64,
}

impl Operations {
    /// Adds the operations of one complete entry.
    pub(crate) fn add_entry(&mut self, done: Operations) {
        self.ranges += done.ranges;
        self.puts += done.puts;
        self.put_bytes += done.put_bytes;
        self.deletes += done.deletes;
        self.txns += u64::from(done.ranges + done.puts + done.deletes > 1);
    }
}
