//! Copy of the cache for the next owner of a subtree that moves (R12).

use pando_mds_core::{DeltaSlices, Export, Namespace};

use crate::subtree::actor::messages::{ExportStep, Part};

/// The progress of the copy.
#[derive(Default)]
pub(in crate::subtree) enum CacheCopy {
    #[default]
    None,
    /// The whole cache is copied, and then its changes in rounds, while the subtree serves.
    Whole(Export),
    /// The last changes are copied, while the subtree is frozen.
    Delta(DeltaSlices),
}

impl CacheCopy {
    /// Returns the next part of the copy. A step that does not fit the progress returns no items.
    pub fn next_part(&mut self, step: ExportStep, namespace: &mut Namespace) -> Part {
        let items = match step {
            ExportStep::Slice { bytes, has_bodies } => {
                if matches!(self, Self::None) {
                    let export = namespace.begin_export();
                    *self = Self::Whole(if has_bodies { export } else { export.without_bodies() });
                }
                match self {
                    Self::Whole(export) => namespace.export_slice(export, bytes),
                    _ => None,
                }
            }
            ExportStep::Round(bytes) => match self {
                Self::Whole(export) => namespace.export_round(export, bytes),
                _ => None,
            },
            ExportStep::Delta(bytes) => {
                // The first of these steps ends the log of changes. The later steps continue with its slices.
                *self = match std::mem::take(self) {
                    Self::Whole(export) => Self::Delta(namespace.export_delta(export)),
                    other => other,
                };
                match self {
                    Self::Delta(slices) => slices.next(namespace, bytes),
                    _ => None,
                }
            }
            ExportStep::Look => None,
            ExportStep::Cancel => {
                if let Self::Whole(export) = std::mem::take(self) {
                    namespace.cancel_export(export);
                }
                None
            }
        };
        Part { items, pending_changes: namespace.pending_changes() }
    }
}
