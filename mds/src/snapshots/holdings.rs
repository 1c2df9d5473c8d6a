//! The space that snapshots hold, as the sweep has stored it (R120).

use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_proto::Error;
use pando_proto::mds::HoldingsRecord;

use crate::backends::Records;

/// Reads the result of the last pass of the sweep.
pub(crate) async fn read(records: &dyn Records) -> Result<HoldingsRecord, Error> {
    let key = Key::Holdings;
    let value = records.get(key.shard(), vec![key.encode()]).await?.pop().flatten();
    Ok(value.as_ref().map(decode_record).transpose()?.unwrap_or_default())
}
