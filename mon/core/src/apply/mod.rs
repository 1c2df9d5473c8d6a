//! Effects of the commands on the map. Each file contains the commands for one kind of entry.
//!
//! A command either fails and changes nothing, or it succeeds. If the map has changed, its epoch rises by one. Every
//! command can be repeated without harm.

mod access;
mod check;
mod client;
mod create;
mod expiry;
mod features;
mod holds;
mod inos;
mod mon;
mod osd;
mod pg;
mod quota;
mod rank;
mod replicas;
mod setting;
mod snapshots;
mod split;
mod stores;
mod subtree;
mod transaction;
mod trash;

use pando_proto::Epoch;

use crate::command::{Command, CommandError, CommandResult, CommandValue};
use crate::map::ClusterMap;

/// Largest number of mons.
const MAX_MONS: usize = 7;
/// Longest address, host name and the like, in bytes.
const MAX_TEXT: usize = 255;
/// Longest boot id or nonce, in bytes.
const MAX_TOKEN: usize = 64;

/// Outcome of a command: true if the map has changed, and the result.
type Applied = Result<(bool, CommandValue), CommandError>;

const UNCHANGED: (bool, CommandValue) = (false, CommandValue::Done);
const CHANGED: (bool, CommandValue) = (true, CommandValue::Done);

impl ClusterMap {
    /// Applies a command. The result depends only on the map and the command, so all mons have the same map.
    ///
    /// # Errors
    /// The command is invalid, or the state on which it builds has changed. The map is then unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<CommandResult, CommandError> {
        if !self.exists() && !matches!(command, Command::CreateCluster(_)) {
            return Err(CommandError::NoCluster);
        }
        self.check_supported(command)?;
        let (changed, value) = match command {
            Command::CreateCluster(command) => create::create_cluster(self, command),
            Command::RegisterOsd(command) => osd::register(self, command),
            Command::OsdDown(command) => osd::down(self, *command),
            Command::OsdUp(command) => osd::up(self, *command),
            Command::StopAvoidingOsd(command) => osd::stop_avoiding(self, *command),
            Command::CancelMoves(command) => osd::cancel_moves(self, *command),
            Command::OsdOut(command) => osd::out(self, *command),
            Command::RegisterRank(command) => rank::register(self, command),
            Command::ReserveRanks(command) => rank::reserve(self, command),
            Command::RankDown(command) => rank::down(self, command),
            Command::RankUp(command) => rank::up(self, *command),
            Command::RegisterClient(command) => client::register(self, command),
            Command::EndSession(command) => client::end(self, *command),
            Command::EndSessions(command) => client::end_several(self, command),
            Command::ConfirmMember(command) => pg::confirm_member(self, *command),
            Command::ReplaceMember(command) => pg::replace_member(self, *command),
            Command::DemoteMember(command) => pg::demote_member(self, *command),
            Command::OverridePg(command) => pg::override_pg(self, *command),
            Command::AllocateInos(command) => inos::allocate(self, command),
            Command::SetSetting(command) => setting::set(self, command),
            Command::ForgetLongerLease(command) => setting::forget_longer_lease(self, *command),
            Command::SetMon(command) => mon::set_address(self, command),
            Command::AdmitMon(command) => mon::admit(self, *command),
            Command::ReplaceMon(command) => mon::replace(self, *command),
            Command::DrainOsd(command) => osd::drain(self, *command),
            Command::SetOsds(command) => holds::set(self, command),
            Command::SetReplicas(command) => replicas::set(self, *command),
            Command::RemoveOsd(command) => osd::remove(self, *command),
            Command::RemoveRank(command) => rank::remove(self, *command),
            Command::SplitSubtree(command) => split::split(self, command),
            Command::DealSubtree(command) => split::deal(self, command),
            Command::MergeSubtree(command) => subtree::merge(self, command),
            Command::StartMove(command) => subtree::start_move(self, *command),
            Command::CommitMove(command) => subtree::commit_move(self, *command),
            Command::CancelMove(command) => subtree::cancel_move(self, *command),
            Command::RaiseRoutes(command) => subtree::raise_routes(self, command),
            Command::RenewSubtree(command) => subtree::renew(self, *command),
            Command::PinSubtree(command) => subtree::pin(self, *command),
            Command::SpreadSubtree(command) => subtree::spread(self, *command),
            Command::SetInheritedLimits(command) => subtree::set_inherited_limits(self, command),
            Command::SetQuota(command) => quota::set(self, command),
            Command::ReportQuota(command) => quota::report(self, command),
            Command::SetTrash(command) => trash::set(self, command),
            Command::DropTrash(command) => trash::drop_oldest(self, command),
            Command::StoreExpiry(command) => expiry::store(self, command),
            Command::ChangeSnapshots(command) => snapshots::change(self, command),
            Command::SetStores(stores) => stores::set(self, stores),
            Command::ConfirmUpload(command) => stores::confirm_upload(self, *command),
            Command::DrainRank(command) => rank::drain(self, *command),
            Command::DecideTransaction(command) => transaction::decide(self, command),
            Command::FinishTransactions(command) => transaction::finish(self, command),
            Command::RaiseFeatureLevel(command) => features::raise_level(self, *command),
            Command::BeginEra(command) => mon::begin_era(self, *command),
            Command::NoteTime(command) => Ok(if self.history.times.note(*command) { CHANGED } else { UNCHANGED }),
            Command::FenceSession(command) => client::fence(self, *command),
            Command::BeginTokenPeriod(command) => client::begin_token_period(self, *command),
            Command::HandOverPrimary(command) => pg::hand_over(self, *command),
            Command::GrowMetadataPool(command) => create::grow_metadata_pool(self, *command),
            Command::AddDataPool(command) => create::add_data_pool(self, *command),
            Command::StartScrub(command) => pg::start_scrub(self, *command),
            Command::ReportCheck(command) => check::report(self, command),
            Command::RequireCredentials(command) => access::require_credentials(self, command),
            Command::AddUser(user) => access::add_user(self, user),
            Command::Revoke(command) => access::revoke(self, command),
            Command::AddMon(command) => mon::add(self, command),
            Command::RemoveMon(command) => mon::remove(self, *command),
        }?;
        if changed {
            self.epoch = self.next_epoch();
        }
        Ok(CommandResult { epoch: self.epoch, value })
    }

    /// Checks that all daemons know a command (R56).
    ///
    /// # Errors
    /// [`CommandError::Unsupported`].
    pub fn check_supported(&self, command: &Command) -> Result<(), CommandError> {
        let is_supported = command.required_feature().is_none_or(|feature| self.supports(feature));
        if is_supported { Ok(()) } else { Err(CommandError::Unsupported) }
    }

    /// Epoch of the map after the command that is being applied.
    fn next_epoch(&self) -> Epoch {
        Epoch(self.epoch.0 + 1)
    }

    /// True if the cluster was created.
    pub fn exists(&self) -> bool {
        self.cluster_id != [0; 16]
    }
}

fn check_token(what: &str, token: &[u8]) -> Result<(), CommandError> {
    if token.is_empty() || token.len() > MAX_TOKEN {
        let got = token.len();
        return Err(CommandError::Invalid(format!("the {what} has {got} bytes: send 1 to {MAX_TOKEN} random ones")));
    }
    Ok(())
}

fn check_text(what: &str, text: &str, limit: usize) -> Result<(), CommandError> {
    if text.len() > limit || text.chars().any(char::is_control) {
        return Err(CommandError::Invalid(format!("the {what} is longer than {limit} bytes or not plain text")));
    }
    Ok(())
}

/// Checks that an address has the form `host:port`, with a port above 0.
fn check_address(address: &str) -> Result<(), CommandError> {
    check_text("address", address, MAX_TEXT)?;
    let parts = address.rsplit_once(':');
    let fine = parts.is_some_and(|(host, port)| {
        let host_fine = !host.is_empty() && !host.contains(['/', ' ', '@']);
        host_fine && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if fine { Ok(()) } else { Err(CommandError::Invalid(format!("`{address}` is no address of the form host:port"))) }
}

#[cfg(test)]
mod tests;
