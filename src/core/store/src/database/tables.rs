//! The tables of the database, and the functions that write to them.
//!
//! All transactions that use [`begin`] commit durably, and with redb's quick repair: redb saves its allocator state
//! with each commit, and commits in two phases. So after a crash the file opens at once, and a half-written commit is
//! never taken for a complete one.

use prost::Message as _;
use quorate_proto::etcdserverpb::AlarmResponse;
use quorate_proto::raftpb::ConfState;
use quorate_types::LeaseId;
use redb::{Database, Table, TableDefinition, WriteTransaction};

use crate::auth::Auth;
use crate::database::dense::Inserter;
use crate::database::format::{self, LEASE_TABLE, META_TABLE, StateRecord};
use crate::database::{own_pages, sum};
use crate::error::{FileName, StoreError};
use crate::maintenance::carry_over::Carried;
use crate::mvcc::encode::KeyValueRef;
use crate::rows::packing::{self, PreparedRow};
use crate::rows::pending::KeyValueRow;
use crate::rows::pieces;
use crate::state::alarm::ActiveAlarms;
use crate::state::lease::Grant;
use crate::state::membership::Membership;

pub(crate) use crate::rows::{KEY, NARROW};
pub(crate) const LEASE: TableDefinition<'static, u64, &[u8]> = TableDefinition::new(LEASE_TABLE);
pub(crate) const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new(META_TABLE);

/// Begins a write transaction with quick repair.
pub(crate) fn begin(database: &Database, file: &FileName) -> Result<WriteTransaction, StoreError> {
    let mut transaction =
        database.begin_write().map_err(|error| StoreError::database(file, "beginning to write", error))?;
    // redb panics over a damaged list of tables. If a table is open then, its destructor panics too, and the process aborts.
    drop(transaction.list_tables().map_err(|error| StoreError::database(file, "listing tables", error))?);
    transaction.set_quick_repair(true);
    Ok(transaction)
}

/// Writes one record of the table `meta`.
pub(crate) fn put_meta(
    transaction: &WriteTransaction,
    file: &FileName,
    name: &str,
    payload: &[u8],
) -> Result<(), StoreError> {
    let failed = |error: redb::Error| StoreError::database(file, "writing table meta", error);
    let value = format::sealed(format::META_TABLE, name.as_bytes(), payload);
    let mut table = transaction.open_table(META).map_err(|error| failed(error.into()))?;
    table.insert(name, &value[..]).map_err(|error| failed(error.into()))?;
    Ok(())
}

/// Commits a write transaction.
pub(crate) fn commit(transaction: WriteTransaction, file: &FileName) -> Result<(), StoreError> {
    own_pages::committing(|| transaction.commit()).map_err(|error| StoreError::database(file, "committing", error))
}

/// Creates the tables `key`, `narrow`, `lease` and `meta` in a new file.
pub(crate) fn create_tables(transaction: &WriteTransaction, file: &FileName) -> Result<(), StoreError> {
    let failed = |error| StoreError::database(file, "creating tables", error);
    transaction.open_table(KEY).map_err(failed)?;
    transaction.open_table(NARROW).map_err(failed)?;
    transaction.open_table(LEASE).map_err(failed)?;
    Carried::of_a_new_file().put(transaction, file)
}

/// Appends rows. Their revisions are higher than those of all existing rows, so all trees grow at their right edge.
/// Returns true if a row was packed; the caller must then set `has_packed` in the state record.
pub(crate) fn put_rows<'a>(
    transaction: &WriteTransaction,
    file: &FileName,
    rows: impl Iterator<Item = &'a KeyValueRow>,
) -> Result<bool, StoreError> {
    put_prepared(transaction, file, &packing::prepare(rows, packing::packed_from_revision()))
}

/// As [`put_rows`], once it is decided how the rows are stored.
pub(crate) fn put_prepared(
    transaction: &WriteTransaction,
    file: &FileName,
    rows: &[PreparedRow<'_>],
) -> Result<bool, StoreError> {
    let Some(first) = rows.first() else { return Ok(false) };
    let put = || -> Result<bool, redb::Error> {
        let mut narrow = transaction.open_table(NARROW)?;
        let mut narrow = Inserter::new(&mut narrow, &format::row_key(first.row.revision))?;
        let mut value = Vec::new();
        for PreparedRow { row, .. } in rows {
            let key = format::row_key(row.revision);
            let fields = KeyValueRef::parse(&row.encoded).expect("each row was parsed before");
            format::write_narrow(row, &fields, &key, &mut value);
            narrow.push(&key, &value)?;
        }
        narrow.finish()?;
        put_values(transaction, rows)
    };
    put().map_err(|error| StoreError::database(file, "writing rows", error))
}

/// Writes at least one row into a gap of the table `key`, with the pieces. Returns true if a row was packed.
pub(crate) fn put_values(transaction: &WriteTransaction, rows: &[PreparedRow<'_>]) -> Result<bool, redb::Error> {
    let mut table = transaction.open_table(KEY)?;
    let mut table = Inserter::new(&mut table, &format::row_key(rows[0].row.revision))?;
    let mut value = Vec::new();
    for prepared in rows {
        let key = format::row_key(prepared.row.revision);
        format::write_row(prepared, &key, &mut value);
        table.push(&key, &value)?;
    }
    table.finish()?;
    let has_packed = rows.iter().any(|prepared| prepared.stored.is_some());
    if has_packed {
        pieces::put(transaction, rows)?;
    }
    Ok(has_packed)
}

/// Writes the record of a lease, or removes it without a `grant`. Returns what that adds to the sum of the table.
pub(crate) fn put_lease(
    table: &mut Table<'_, u64, &'static [u8]>,
    id: LeaseId,
    grant: Option<Grant>,
) -> Result<u64, redb::Error> {
    let key = id.0 as u64;
    let new = grant.map(|grant| format::sealed(LEASE_TABLE, &key.to_be_bytes(), &grant.to_record(id).encode_to_vec()));
    let old = match &new {
        Some(new) => table.insert(key, &new[..])?,
        None => table.remove(key)?,
    };
    Ok(new.map_or(0, |new| sum::of_row(&new)).wrapping_sub(old.map_or(0, |old| sum::of_row(old.value()))))
}

/// Writes the record of users and roles. The caller must also set `has_auth` in the state record.
pub(crate) fn put_auth(transaction: &WriteTransaction, file: &FileName, auth: &Auth) -> Result<(), StoreError> {
    put_meta(transaction, file, format::AUTH, &auth.encode())
}

/// Writes all records of the table `meta` that every database has. Without a `lease_sum` it reads all leases.
pub(crate) fn put_state(
    transaction: &WriteTransaction,
    file: &FileName,
    record: &StateRecord,
    conf_state: &ConfState,
    membership: &Membership,
    alarms: &ActiveAlarms,
    lease_sum: Option<u64>,
) -> Result<(), StoreError> {
    let lease_sum = lease_sum.map_or_else(|| Ok(sum::of_table(&transaction.open_table(LEASE)?)?), Ok);
    let lease_sum = lease_sum.map_err(|error: redb::Error| StoreError::database(file, "reading table lease", error))?;
    let alarms = AlarmResponse { header: None, alarms: alarms.all().to_vec() };
    let membership = serde_json::to_vec(membership).expect("strings and numbers become JSON");
    put_meta(transaction, file, format::STATE, &record.encode())?;
    put_meta(transaction, file, format::CONF_STATE, &conf_state.encode_to_vec())?;
    put_meta(transaction, file, format::MEMBERSHIP, &membership)?;
    put_meta(transaction, file, format::ALARMS, &[alarms.encode_to_vec(), sum::encode(lease_sum, None)].concat())
}
