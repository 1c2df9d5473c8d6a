//! The format of `pando config export`. Later versions read it too.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

use pando_proto::mds::{AgeRule, AgeRules, Caller, Expiry, SetExpiryRequest};
use pando_proto::mon::{self, SquashMode};
use pando_proto::rights::Right;
use serde::{Deserialize, Serialize};
use smart_default::SmartDefault;

/// The number of this format.
pub const FORMAT: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub format: u32,
    #[serde(default)]
    pub is_secured: bool,
    /// The settings that differ from their defaults.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    #[serde(default)]
    pub users: BTreeMap<String, UserConfig>,
    #[serde(default)]
    pub revoked_names: Vec<String>,
    #[serde(default)]
    pub revoked_serials: Vec<String>,
    /// Each directory comes before those below it.
    #[serde(default)]
    pub directories: Vec<Directory>,
}

impl Config {
    /// Reads and checks a file. The error says what is wrong.
    pub fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Header {
            format: Option<u64>,
        }
        let header: Header = serde_json::from_str(text).map_err(|error| format!("no JSON object: {error}"))?;
        if header.format.is_some_and(|format| format > FORMAT.into()) {
            return Err("a later version of Pando has written this".to_owned());
        }
        let config: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let mut named = config.directories.iter().flat_map(|directory| directory.rights.keys());
        match named.find(|name| !config.users.contains_key(*name)) {
            Some(name) => Err(format!("a right names the unknown user `{name}`")),
            None => Ok(config),
        }
    }
}

/// A user. Its rights are listed with the directories.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserConfig {
    pub is_viewer: bool,
    root_squash: bool,
    as_user: Option<PosixUser>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PosixUser {
    uid: u32,
    gid: u32,
    #[serde(default)]
    groups: Vec<u32>,
}

impl From<&mon::User> for UserConfig {
    fn from(user: &mon::User) -> Self {
        let squash = user.squash.clone().unwrap_or_default();
        let mode = squash.mode();
        let as_user = PosixUser { uid: squash.uid, gid: squash.gid, groups: squash.groups };
        Self {
            is_viewer: user.is_viewer,
            root_squash: mode == SquashMode::Root,
            as_user: (mode == SquashMode::All).then_some(as_user),
        }
    }
}

impl UserConfig {
    pub fn to_proto(&self, name: &str, rights: Vec<mon::DirectoryRight>) -> mon::User {
        // Without a squash in the file, a user that exists keeps its own.
        let squash = match &self.as_user {
            Some(it) => {
                Some(mon::Squash { mode: SquashMode::All.into(), uid: it.uid, gid: it.gid, groups: it.groups.clone() })
            }
            None => self.root_squash.then(|| mon::Squash { mode: SquashMode::Root.into(), ..mon::Squash::default() }),
        };
        mon::User { name: name.to_owned(), is_viewer: self.is_viewer, rights, squash }
    }
}

fn is_zero(limit: &u64) -> bool {
    *limit == 0
}

/// A directory with a quota, a trash, a schedule, an expiry rule or a right. The number 0 means none.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Directory {
    pub path: RawPath,
    #[serde(default)]
    pub max_bytes: u64,
    #[serde(default)]
    pub max_files: u64,
    /// Release 0.4 refuses the three further limits, so the file names them only if they are set.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub max_snapshots: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub max_snapshot_bytes: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub max_unnamed_bytes: u64,
    #[serde(default)]
    pub is_tracked: bool,
    #[serde(default)]
    pub trash_seconds: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trash_expires_early: bool,
    pub schedule: Option<Schedule>,
    /// Both keys about locks are left out without a lock, so that release 0.4 reads the file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_schedule_locked: bool,
    /// The names of the snapshots that have locks of their own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub locked_snapshots: Vec<String>,
    /// This key is left out without a rule, so that release 0.5 reads the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<ExpiryConfig>,
    /// The rights by the names of their users.
    #[serde(default)]
    pub rights: BTreeMap<String, Level>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    pub every_seconds: u64,
    pub keep_seconds: u64,
}

/// An expiry rule. The user is required, because a rule for root would remove more.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExpiryConfig {
    #[serde(default)]
    ages: Vec<AgeConfig>,
    #[serde(default)]
    max_bytes: u64,
    as_user: PosixUser,
    /// The rule acts only while this user of the cluster may write there.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    author: String,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AgeConfig {
    id: String,
    prefix: RawPath,
    file_seconds: u64,
    upload_seconds: u64,
    is_disabled: bool,
}

impl From<&Expiry> for ExpiryConfig {
    fn from(rule: &Expiry) -> Self {
        let of_age = |age: &AgeRule| {
            let AgeRule { id, prefix, file_seconds, upload_seconds, is_disabled, form: _ } = age.clone();
            let prefix = PathBuf::from(OsString::from_vec(prefix.into())).into();
            AgeConfig { id, prefix, file_seconds, upload_seconds, is_disabled }
        };
        let as_user = PosixUser { uid: rule.uid, gid: rule.gid, groups: rule.groups.clone() };
        Self {
            ages: rule.ages.iter().map(of_age).collect(),
            max_bytes: rule.max_bytes,
            as_user,
            author: rule.author.clone(),
        }
    }
}

impl ExpiryConfig {
    pub fn to_request(&self) -> SetExpiryRequest {
        let of_age = |age: &AgeConfig| {
            let AgeConfig { file_seconds, upload_seconds, is_disabled, .. } = *age;
            let prefix = age.prefix.to_path().into_os_string().into_vec().into();
            AgeRule { id: age.id.clone(), prefix, file_seconds, upload_seconds, is_disabled, ..AgeRule::default() }
        };
        let PosixUser { uid, gid, .. } = self.as_user;
        SetExpiryRequest {
            ages: Some(AgeRules { list: self.ages.iter().map(of_age).collect() }),
            max_bytes: Some(self.max_bytes),
            author: self.author.clone(),
            remover: Some(Caller { uid, gid, groups: self.as_user.groups.clone(), ..Caller::default() }),
            ..SetExpiryRequest::default()
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ro,
    Rw,
}

impl From<Right> for Level {
    fn from(right: Right) -> Self {
        if right == Right::Write { Self::Rw } else { Self::Ro }
    }
}

impl From<Level> for Right {
    fn from(level: Level) -> Self {
        if level == Level::Rw { Self::Write } else { Self::Read }
    }
}

/// A path as text, or as a list of bytes if it is not UTF-8.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, SmartDefault)]
#[serde(untagged)]
pub enum RawPath {
    #[default]
    Text(String),
    Bytes(Vec<u8>),
}

impl From<PathBuf> for RawPath {
    fn from(path: PathBuf) -> Self {
        path.into_os_string().into_string().map_or_else(|bytes| Self::Bytes(bytes.into_vec()), Self::Text)
    }
}

impl RawPath {
    pub fn to_path(&self) -> PathBuf {
        match self {
            Self::Text(text) => text.into(),
            Self::Bytes(bytes) => OsString::from_vec(bytes.clone()).into(),
        }
    }
}
