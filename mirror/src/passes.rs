//! [`Passes`]: the ways of one round through the trees (R147).

use std::rc::Rc;

use futures_util::future::try_join;

use crate::comparison::Comparison;
use crate::entry::Entry;
use crate::error::{MirrorError, Refusal, Result};
use crate::history::History;
use crate::living::Copying;
use crate::mirror::Mirror;
use crate::origins::Origins;
use crate::own_names::OwnNames;
use crate::plan::{Plan, Situation};
use crate::survey::{Expected, Findings, Survey};
use crate::update::{Skipped, update};

/// See the [module](self). Each pass starts from a snapshot of the target, which it names by its number.
pub(crate) struct Passes<'a> {
    mirror: &'a Mirror,
    pub situation: &'a Situation,
    pub plan: Plan,
    origins: Origins,
}

/// The work that a survey has found.
pub(crate) struct Surveyed {
    own_names: OwnNames,
    comparison: Comparison,
    findings: Findings,
}

impl<'a> Passes<'a> {
    /// Finds the bases. `wanted` is the top of the source's snapshot.
    pub async fn new(mirror: &'a Mirror, situation: &'a Situation, plan: Plan, wanted: Rc<Entry>) -> Result<Self> {
        let at_source = mirror.source.top_of(&situation.source, plan.base);
        let bases = try_join(at_source, mirror.target.top_of(&situation.target, plan.base)).await?;
        Ok(Self { mirror, situation, plan, origins: Origins::new(bases.into(), wanted) })
    }

    fn settings<'s>(&'s self, own_names: &'s OwnNames, expected: Expected) -> Survey<'s> {
        let transfer = &self.mirror.transfer;
        let origins = Some(&self.origins);
        Survey {
            transfer,
            own_names,
            expected,
            copying: Copying::Send,
            explanation: None,
            origins,
            verifies: false,
            counts_files: false,
        }
    }

    /// Compares the changes of both ends since the base.
    pub async fn compare(&self, at_target: u32) -> Result<Comparison> {
        let [source_base, target_base] = self.origins.bases.clone();
        let mut source = History::new(source_base, Rc::clone(&self.origins.wanted));
        let mut target = History::new(target_base, self.mirror.target.top(at_target).await?);
        if !self.mirror.options.verifies {
            try_join(source.read_changes(), target.read_changes()).await?;
        }
        Comparison::new(source, target).await
    }

    /// Fails if the target has unexpected changes since its last state, which may be a partial one.
    async fn check_changes(&self, at_target: u32, expected: Expected) -> Result<()> {
        let target = &self.mirror.target;
        let own_names = OwnNames::new(self.plan.state, at_target);
        let survey = self.settings(&own_names, expected);
        let Some(partial) = target.top_of(&self.situation.target, self.plan.partial).await? else {
            return survey.check(&self.compare(at_target).await?).await;
        };
        let comparison = Comparison::within_one_end(partial, target.top(at_target).await?).await?;
        Survey { copying: Copying::Share, explanation: Some(&self.origins.wanted), ..survey }.check(&comparison).await
    }

    /// Finds the work. Fails if the target has unexpected changes. A second pass finds the files that the first one has
    /// skipped, and does not count them again.
    pub async fn survey(&self, start: u32, mut expected: Expected, is_second: bool) -> Result<Surveyed> {
        if self.plan.partial.is_some() {
            Box::pin(self.check_changes(start, expected)).await?;
            expected = Expected::Checked;
        }
        let own_names = OwnNames::new(self.plan.state, start);
        let mut comparison = self.compare(start).await?;
        let survey = Survey {
            verifies: self.mirror.options.verifies,
            counts_files: !is_second,
            ..self.settings(&own_names, expected)
        };
        let findings = survey.run(&mut comparison).await?;
        Ok(Surveyed { own_names, comparison, findings })
    }

    /// Does the work.
    pub async fn update(
        &self,
        Surveyed { own_names, comparison, findings }: Surveyed,
        is_last: bool,
    ) -> Result<(Skipped, Comparison)> {
        let settings = self.settings(&own_names, Expected::Anything);
        Ok((update(&settings, &comparison, &findings, &self.mirror.target.dir, is_last).await?, comparison))
    }

    /// Returns a path at which the snapshot that the target has `made` differs from that of the source.
    pub async fn check_equal(&self, comparison: &mut Comparison, made: u32) -> Result<Option<String>> {
        let own_names = OwnNames::new(self.plan.state, made);
        Ok(self.settings(&own_names, Expected::Finished).run(comparison).await?.difference)
    }

    /// Returns the paths at which a partial state has changes that are not from the round.
    pub async fn check_partial(&self, made: u32, expected: Expected) -> Result<Option<String>> {
        match Box::pin(self.check_changes(made, expected)).await {
            Err(MirrorError::Refused(Refusal::Changed(paths))) => Ok(Some(paths.to_string())),
            outcome => outcome.map(|()| None),
        }
    }
}
