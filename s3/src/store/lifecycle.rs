//! The lifecycle rules of a bucket, which are the ages in the expiry rule of its directory (R164).

use pando_client::Errno;
use pando_client::internal::expiry;
use pando_proto::mds::{AgeRule, AgeRules, Expiry, GetExpiryResponse, SetExpiryRequest};

use super::Bucket;
use crate::error::{Code, Result};

impl Bucket {
    async fn expiry_state(&self) -> Result<GetExpiryResponse> {
        self.head().await?;
        Ok(expiry::read(&self.client, &self.dir).await?)
    }

    /// Returns the rule of the bucket's directory. It is empty if there is none.
    pub async fn expiry(&self) -> Result<Expiry> {
        Ok(*self.expiry_state().await?.expiry.unwrap_or_default())
    }

    /// Does as [`expiry`](Self::expiry), but a rule that may remove nothing now is empty too.
    pub(super) async fn expiry_in_force(&self) -> Result<Expiry> {
        let state = self.expiry_state().await?;
        Ok(if state.obstacle.is_empty() { *state.expiry.unwrap_or_default() } else { Expiry::default() })
    }

    /// Removes the ages, unless the rule of a directory above would then remove objects.
    pub async fn remove_ages(&self) -> Result<()> {
        let state = self.expiry_state().await?;
        if state.expiry.as_ref().is_some_and(|rule| rule.max_bytes == 0) {
            let due = expiry::preview(&self.client, &state, None).await?;
            if !due.files.is_empty() || due.is_partial {
                return Err(Code::InvalidRequest.because(
                    "without these rules, the expiry rule of a directory above the bucket may delete objects: \
                     disable the rules instead, or run `pando expiry rm --yes`",
                ));
            }
        }
        self.set_ages(Vec::new()).await
    }

    /// Replaces the ages. A limit for the size stays, because S3 cannot show it.
    pub async fn set_ages(&self, mut list: Vec<AgeRule>) -> Result<()> {
        if !self.client.map().supports(pando_cluster_map::Feature::LifecycleForms) {
            // The maps of older mons would lack the field.
            list.iter_mut().for_each(|age| age.form = 0);
        }
        self.head().await?;
        let change = SetExpiryRequest { ages: Some(AgeRules { list }), ..SetExpiryRequest::default() };
        match expiry::change(&self.client, &self.dir, change).await {
            Ok(_) => Ok(()),
            Err(error) if error.errno() == Errno::EINVAL => Err(Code::InvalidArgument.because(error.to_string())),
            Err(error) if error.errno() == Errno::EOPNOTSUPP => Err(Code::NotImplemented.because(error.to_string())),
            Err(error) => Err(error.into()),
        }
    }
}
