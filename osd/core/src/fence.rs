//! Fence and position of a subtree in a shard: they decide which batches enter the shard (R2).

use bytes::{BufMut as _, Bytes, BytesMut};
use pando_proto::mds::FenceRecord;
use prost::Message as _;

const FORMAT: u8 = 1;

/// Fence and position of a subtree in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fence {
    /// Batches with a lower subtree epoch are refused.
    pub epoch: u64,
    /// (epoch, batch) of the last batch applied.
    pub applied: (u64, u64),
}

/// Decision on a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The batch comes from an old owner, and is refused.
    Refused,
    /// The batch was applied before.
    Done,
    /// The batch is applied, and this fence is stored in the same transaction.
    Apply(Fence),
}

impl Fence {
    /// Decides on a batch. The fence must include the writes under way.
    pub fn admit(self, epoch: u64, batch: u64) -> Admission {
        if epoch < self.epoch {
            Admission::Refused
        } else if (epoch, batch) <= self.applied {
            Admission::Done
        } else {
            Admission::Apply(Self { epoch, applied: (epoch, batch) })
        }
    }

    /// Returns the raised fence, or `None` if the fence is as high already. The position stays.
    pub(crate) fn raise(self, epoch: u64) -> Option<Self> {
        (epoch > self.epoch).then_some(Self { epoch, ..self })
    }

    /// Encodes the value of the record `f/<subtree>`.
    pub fn encode(self) -> Bytes {
        let record =
            FenceRecord { fence_epoch: self.epoch, applied_epoch: self.applied.0, applied_batch: self.applied.1 };
        let mut value = BytesMut::with_capacity(1 + record.encoded_len());
        value.put_u8(FORMAT);
        value.put_slice(&record.encode_to_vec());
        value.freeze()
    }

    /// Decodes the record. Without a record, all batches are accepted. `None` means that the format is unknown.
    pub fn decode(value: Option<&[u8]>) -> Option<Self> {
        let Some(value) = value else { return Some(Self::default()) };
        let (format, rest) = value.split_first()?;
        let record = FenceRecord::decode(rest).ok().filter(|_| *format == FORMAT)?;
        Some(Self { epoch: record.fence_epoch, applied: (record.applied_epoch, record.applied_batch) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r2_a_batch_enters_once_and_in_order() {
        let fence = Fence::default();
        let Admission::Apply(one) = fence.admit(1, 1) else { panic!() };
        let Admission::Apply(two) = one.admit(1, 2) else { panic!() };
        assert_eq!(two.admit(1, 1), Admission::Done, "a late copy of batch 1");
        assert_eq!(two.admit(1, 2), Admission::Done);
        assert_eq!(two.admit(2, 1), Admission::Apply(Fence { epoch: 2, applied: (2, 1) }));
    }

    #[test]
    fn r2_a_raised_fence_keeps_the_position_and_refuses_the_old_owner() {
        let fence = Fence { epoch: 3, applied: (3, 9) };
        let raised = fence.raise(5).unwrap();
        assert_eq!(raised, Fence { epoch: 5, applied: (3, 9) });
        assert_eq!(raised.raise(5), None);
        assert_eq!(raised.raise(4), None, "a fence is never lowered (R11)");
        assert_eq!(raised.admit(3, 10), Admission::Refused);
        assert_eq!(raised.admit(3, 9), Admission::Refused);
        assert_eq!(raised.admit(5, 1), Admission::Apply(Fence { epoch: 5, applied: (5, 1) }));
    }

    #[test]
    fn an_encoded_record_is_decoded() {
        let fence = Fence { epoch: 300, applied: (2, u64::MAX) };
        assert_eq!(Fence::decode(Some(&fence.encode())), Some(fence));
        assert_eq!(Fence::decode(None), Some(Fence::default()));
        assert_eq!(Fence::decode(Some(b"\x02")), None);
        assert_eq!(Fence::decode(Some(b"")), None);
    }
}
