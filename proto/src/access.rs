//! Identities, their roles, and the list by which daemons admit them (R72).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use crate::rights::User;
use crate::{Error, mon};

/// The user that stands for callers without a credential.
pub const ANONYMOUS: &str = "anonymous";
/// The renewal of a credential is overdue in the last such part of its lifetime, and for at most so many seconds.
/// Programs that renew certificates do so before the last third, or within it.
const NOTICE_DIVISOR: u64 = 6;
const MAX_NOTICE_SECONDS: u64 = 30 * 86_400;
/// Longest name, as for the common name in a certificate (RFC 5280, appendix A).
const MAX_NAME_BYTES: usize = 64;
/// Longest serial number, in hexadecimal digits (RFC 5280, section 4.1.2.2).
const MAX_SERIAL_DIGITS: usize = 40;

/// The kind of an identity. [`methods`](crate::methods) lists the calls of each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Role {
    /// A mon, named `mon.N`.
    Mon,
    /// An OSD, named `osd.NAME`.
    Osd,
    /// A rank, named `mds.N`, or all ranks of a host, named `mds.HOST`.
    Mds,
    /// An administrator, named `admin.NAME`.
    Admin,
    /// A user that may see the state of the cluster.
    Viewer,
    /// A user that may use files.
    Client,
}

impl Role {
    /// Returns the role that a name contains, or `None` for the name of a user. The names of daemons and administrators
    /// contain their roles, because the mons have to admit them before there is a map.
    ///
    /// Errors: the name is invalid.
    pub fn in_name(name: &str) -> Result<Option<Self>, String> {
        let is_word = |word: &str| {
            let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
            is_plain && word.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.len() <= MAX_NAME_BYTES
        };
        let is_number = |text: &str| text.parse::<u64>().is_ok_and(|number| number.to_string() == text);
        match name.split_once('.') {
            None if is_word(name) => Ok(None),
            Some(("mon", number)) if is_number(number) => Ok(Some(Self::Mon)),
            Some(("mds", number)) if is_number(number) => Ok(Some(Self::Mds)),
            Some(("mds", host)) if is_word(host) && !is_numeric(host) => Ok(Some(Self::Mds)),
            Some(("osd", word)) if is_word(word) => Ok(Some(Self::Osd)),
            Some(("admin", word)) if is_word(word) => Ok(Some(Self::Admin)),
            _ => Err(format!(
                "{:?} is no name of an identity: use mon.NUMBER, mds.HOST, mds.NUMBER, osd.NAME, admin.NAME, or for a \
                 user up to {MAX_NAME_BYTES} letters, digits, `-` and `_`",
                name.chars().take(2 * MAX_NAME_BYTES).collect::<String>()
            )),
        }
    }

    /// True if the identity of a session is neither an administrator nor a daemon. So is the empty one.
    pub fn is_user(identity: &str) -> bool {
        !matches!(Self::in_name(identity), Ok(Some(_)))
    }

    /// True if the identities of this role are servers.
    pub fn is_daemon(self) -> bool {
        matches!(self, Self::Mon | Self::Osd | Self::Mds)
    }
}

fn is_numeric(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns `mds.HOST`, the identity of all ranks of a host.
///
/// Errors: the host cannot be part of an identity.
pub fn identity_of_host(host: &str) -> Result<String, String> {
    let name = format!("mds.{host}");
    if host_in_identity(&name).is_none() {
        return Err(format!(
            "{:?} is no name for a host of ranks: use up to 60 letters, digits, `-`, `_` and `.`, but not only digits",
            host.chars().take(2 * MAX_NAME_BYTES).collect::<String>()
        ));
    }
    Ok(name)
}

/// Returns the host in the identity `mds.HOST`, or `None` for any other name.
pub fn host_in_identity(name: &str) -> Option<&str> {
    name.strip_prefix("mds.").filter(|host| !is_numeric(host) && Role::in_name(name).is_ok())
}

/// Returns a serial number in the form that identities and lists have. The text may have capitals, colons and leading
/// zeros, as `openssl` prints it.
///
/// Errors: the text is no serial number.
pub fn parse_serial(text: &str) -> Result<String, String> {
    let digits = text.trim().replace(':', "").to_ascii_lowercase();
    let serial = digits.trim_start_matches('0');
    if (1..=MAX_SERIAL_DIGITS).contains(&serial.len()) && serial.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(serial.to_owned());
    }
    Err(format!("a serial number has 1 to {MAX_SERIAL_DIGITS} hexadecimal digits: `pando secure show FILE` prints it"))
}

/// Returns the time from which the renewal of a certificate is overdue. All times are seconds since the Unix epoch.
pub fn renewal_due(begins: u64, expires: u64) -> u64 {
    expires - (expires.saturating_sub(begins) / NOTICE_DIVISOR).min(MAX_NOTICE_SECONDS)
}

/// Returns that time from the two fields of a report. Older programs report only the end.
pub fn reported_due(due: u64, expires: u64) -> u64 {
    if due == 0 { renewal_due(0, expires) } else { due }
}

/// The holder of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The common name in the certificate.
    pub name: String,
    /// The serial number of the certificate, as [`parse_serial`] returns it.
    pub serial: String,
    /// The end of the certificate, in seconds since the Unix epoch.
    pub expires: u64,
    /// The time from which its renewal is overdue; 0 if that is not known.
    pub due: u64,
}

/// A caller that a secured daemon has admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The name of the caller's identity, or [`ANONYMOUS`].
    pub name: String,
    /// The role of that name.
    pub role: Role,
}

impl Principal {
    /// Returns the sender of a request. A daemon without a credential knows none, and allows everything.
    pub fn of<T>(request: &tonic::Request<T>) -> Option<&Self> {
        request.extensions().get()
    }

    /// True if the sender of a request has the role of a client.
    pub fn is_client<T>(request: &tonic::Request<T>) -> bool {
        Self::of(request).is_some_and(|principal| principal.role == Role::Client)
    }

    /// Refuses a request that was sent in the name of another daemon than its sender.
    pub fn check_sender<T>(request: &tonic::Request<T>, daemon: impl fmt::Display) -> Result<(), Error> {
        match Self::of(request) {
            Some(Self { name, .. }) if *name != daemon.to_string() => {
                Err(Error::not_permitted(format!("{name} may not act as {daemon}: use the credential of {daemon}")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the identity that the sessions of this caller have in the map. Anonymous sessions have none, like those
    /// from before the cluster was secured.
    pub fn session_identity(&self) -> &str {
        if self.name == ANONYMOUS { "" } else { &self.name }
    }
}

/// The reason why a caller is not admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The caller has no credential.
    Missing,
    /// The name in the credential is no user. A newer list may have it.
    Unknown(String),
    /// The name or the certificate was revoked.
    Revoked(String),
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::credential_refused(match refusal {
            Refusal::Missing => {
                "this cluster needs a credential: name its file with --credential or $PANDO_CREDENTIAL".to_owned()
            }
            Refusal::Unknown(name) => {
                format!("{name} is no user of this cluster: run `pando user add {name} --path DIR --rw`")
            }
            Refusal::Revoked(name) => {
                format!("this credential, or the name {name}, was revoked: ask an administrator for another one")
            }
        })
    }
}

/// The users of a cluster, and the credentials that it refuses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessList {
    /// A mon has run with a credential, so no daemon may start without one.
    pub is_secured: bool,
    /// The viewers and clients, by name.
    pub users: BTreeMap<String, Arc<User>>,
    /// The names that are refused for good.
    pub revoked_names: BTreeSet<String>,
    /// The serial numbers that are refused for good.
    pub revoked_serials: BTreeSet<String>,
}

impl AccessList {
    /// Decides about a caller with a verified certificate, or without any.
    pub fn admit(&self, identity: Option<&Identity>) -> Result<Principal, Refusal> {
        let Some(identity @ Identity { name, .. }) = identity else {
            let user = self.users.get(ANONYMOUS).ok_or(Refusal::Missing)?;
            return Ok(Principal { name: ANONYMOUS.to_owned(), role: user.role });
        };
        if self.is_revoked(identity) {
            return Err(Refusal::Revoked(name.clone()));
        }
        let role = Role::in_name(name).ok().flatten().or_else(|| self.users.get(name).map(|user| user.role));
        Ok(Principal { name: name.clone(), role: role.ok_or_else(|| Refusal::Unknown(name.clone()))? })
    }

    /// Returns true if the name or the certificate of an identity was revoked.
    pub fn is_revoked(&self, identity: &Identity) -> bool {
        self.revoked_names.contains(&identity.name) || self.revoked_serials.contains(&identity.serial)
    }

    /// Returns the part of the list that clients get: they refuse revoked daemons as servers.
    pub fn revoked_servers(&self) -> Self {
        let is_daemon = |name: &&String| Role::in_name(name).is_ok_and(|role| role.is_some_and(Role::is_daemon));
        Self {
            revoked_names: self.revoked_names.iter().filter(is_daemon).cloned().collect(),
            revoked_serials: self.revoked_serials.clone(),
            ..Self::default()
        }
    }

    /// Converts to the protobuf form.
    pub fn to_proto(&self) -> mon::AccessList {
        mon::AccessList {
            is_secured: self.is_secured,
            users: self.users.iter().map(|(name, user)| user.to_proto(name)).collect(),
            revoked_names: self.revoked_names.iter().cloned().collect(),
            revoked_serials: self.revoked_serials.iter().cloned().collect(),
        }
    }

    /// Converts from the protobuf form.
    pub fn from_proto(proto: &mon::AccessList) -> Self {
        Self {
            is_secured: proto.is_secured,
            users: proto.users.iter().map(|user| (user.name.clone(), Arc::new(User::from_proto(user)))).collect(),
            revoked_names: proto.revoked_names.iter().cloned().collect(),
            revoked_serials: proto.revoked_serials.iter().cloned().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(name: &str, serial: &str) -> Identity {
        Identity { name: name.to_owned(), serial: serial.to_owned(), ..Identity::default() }
    }

    #[test]
    fn only_names_of_daemons_and_administrators_contain_a_role() {
        let valid = ["mon.1", "mds.0", "osd.a.example", "admin.root", "ci-7", "admin"].map(Role::in_name);
        assert_eq!(valid, [Some(Role::Mon), Some(Role::Mds), Some(Role::Osd), Some(Role::Admin), None, None].map(Ok));
        for name in ["", "mon.01", "mds.+1", "osd.", "Admin.x", "a.b", "../x", "-x", "a\nb", "é", &"x".repeat(65)] {
            assert!(Role::in_name(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn the_name_of_a_host_is_never_the_number_of_a_rank() {
        assert_eq!(identity_of_host("3f.example").as_deref(), Ok("mds.3f.example"));
        assert_eq!(["mds.a", "mds.7", "osd.a"].map(host_in_identity), [Some("a"), None, None]);
        for host in ["", "7", "07", "a/b", "(none)", &"x".repeat(61)] {
            assert!(identity_of_host(host).is_err(), "{host:?}");
        }
    }

    #[test]
    fn a_renewal_is_overdue_in_the_last_sixth_and_for_30_days_at_most() {
        const DAY: u64 = 86_400;
        assert_eq!(renewal_due(900 * DAY, 901 * DAY), 901 * DAY - 4 * 3600);
        assert_eq!([renewal_due(100 * DAY, 901 * DAY), reported_due(0, 901 * DAY)], [871 * DAY; 2]);
    }

    #[test]
    fn all_spellings_of_a_serial_number_agree() {
        for text in ["a1f", "0A:1F", " 000a1F\n"] {
            assert_eq!(parse_serial(text).as_deref(), Ok("a1f"));
        }
        assert!(["", "00", "0x1f", "ci", &"1".repeat(41)].iter().all(|text| parse_serial(text).is_err()));
    }

    #[test]
    fn r72_a_list_admits_its_users_and_refuses_what_was_revoked() {
        let mut list = AccessList::default();
        let role = |list: &AccessList, name, serial| list.admit(Some(&identity(name, serial))).map(|it| it.role);
        assert_eq!(list.admit(None), Err(Refusal::Missing));
        assert_eq!(role(&list, "ci", "1"), Err(Refusal::Unknown("ci".into())));
        list.users.extend(
            [("ci", Role::Viewer), (ANONYMOUS, Role::Client)]
                .map(|(name, role)| (name.into(), User::without_rights(role).into())),
        );
        list.revoked_serials.insert("2".into());
        list.revoked_names.insert("admin.old".into());
        assert_eq!(list.admit(None).unwrap().session_identity(), "");
        assert_eq!([role(&list, "ci", "1"), role(&list, "admin.new", "3")], [Ok(Role::Viewer), Ok(Role::Admin)]);
        assert_eq!(role(&list, "ci", "2"), Err(Refusal::Revoked("ci".into())));
        assert_eq!(role(&list, "admin.old", "4"), Err(Refusal::Revoked("admin.old".into())));
        assert_eq!(AccessList::from_proto(&list.to_proto()), list);
    }
}
