//! Checks of the fields of requests.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::Result;
use crate::proto::volume_capability::access_mode::Mode;
use crate::proto::volume_capability::{AccessType, MountVolume};
use crate::proto::{CapacityRange, VolumeCapability};

/// The limit of the specification.
const MAX_NAME_BYTES: usize = 128;
/// The description of a mount's session has to contain the whole path of its volume.
const MAX_ID_BYTES: usize = 230;
/// Size of a volume whose request names none.
const DEFAULT_BYTES: u64 = 1 << 30;
/// Kubernetes adds parameters and attributes with these beginnings by itself.
const KUBERNETES_PREFIXES: [&str; 2] = ["csi.storage.k8s.io/", "storage.kubernetes.io/"];
/// Options of each mount. The mount options of a volume come later, and so can undo them.
const MOUNT_OPTIONS: [&str; 5] = ["allow_other", "nosuid", "nodev", "nospin", "stop_wait=5s"];
/// The driver sets these options of a mount, or they would change its meaning.
const RESERVED_OPTIONS: [&str; 6] = ["credential", "subdir", "log_file", "remount", "wait", "guard"];

pub fn required<'a>(field: &str, value: &'a str) -> Result<&'a str> {
    if value.is_empty() { Err(Status::invalid_argument(format!("`{field}` is missing"))) } else { Ok(value) }
}

/// Returns true for a name that is one entry of a directory, and that is not hidden like those of the driver.
pub fn is_name(name: &str) -> bool {
    let is_plain =
        !name.starts_with('.') && !name.contains("..") && !name.contains(|it: char| it == '/' || it.is_control());
    is_plain && (1..=MAX_NAME_BYTES).contains(&name.len())
}

/// Checks the name for a new volume or snapshot.
pub fn check_name(name: &str) -> Result<()> {
    let rules =
        format!("use 1 to {MAX_NAME_BYTES} bytes, without `/`, `..`, control characters, or a `.` at the start");
    let refusal = || Status::invalid_argument(format!("{name:?} is no name for a volume or snapshot: {rules}"));
    is_name(name).ok_or_else(refusal)
}

/// Checks the id of a volume, which is the path of its directory. Each directory has just one id.
pub fn check_volume_id(id: &str) -> Result<()> {
    let cure = "the id is the path of a directory, like /datasets/images";
    let Some(names) = required("volume_id", id)?.strip_prefix('/') else {
        return Err(Status::not_found(format!("there is no volume {id:?}: {cure}")));
    };
    let is_plain = names.is_empty() || names.split('/').all(|name| !matches!(name, "" | "." | ".."));
    if !is_plain || id.len() > MAX_ID_BYTES || id.contains(char::is_control) {
        let rules = format!("with at most {MAX_ID_BYTES} bytes, and without `.`, `..`, or a `/` at its end");
        return Err(Status::invalid_argument(format!("{id:?} is no id of a volume: {cure}, {rules}")));
    }
    Ok(())
}

/// Checks a path on the node.
pub fn local_path(field: &str, path: &str) -> Result<PathBuf> {
    if !required(field, path)?.starts_with('/') {
        return Err(Status::invalid_argument(format!("`{field}` is {path:?}: give an absolute path")));
    }
    Ok(path.into())
}

/// The way in which a pod uses a volume.
pub struct Access {
    pub is_read_only: bool,
    options: Vec<String>,
}

impl Access {
    /// Returns all options of `pando mount`.
    pub fn mount_options(&self) -> Vec<String> {
        MOUNT_OPTIONS.map(str::to_owned).into_iter().chain(self.options.iter().cloned()).collect()
    }
}

/// Checks a capability. Each access mode is possible.
pub fn check_capability(capability: Option<&VolumeCapability>) -> Result<Access> {
    let missing = |field: &str| Status::invalid_argument(format!("`{field}` is missing"));
    let capability = capability.ok_or_else(|| missing("volume_capability"))?;
    let mode = capability.access_mode.map(|it| it.mode()).filter(|mode| *mode != Mode::Unknown);
    let mode = mode.ok_or_else(|| missing("access_mode"))?;
    let AccessType::Mount(MountVolume { fs_type, mount_flags }) =
        capability.access_type.as_ref().ok_or_else(|| missing("access_type"))?
    else {
        return Err(Status::invalid_argument("Pando has no block volumes: use `volumeMode: Filesystem`"));
    };
    if !matches!(fs_type.as_str(), "" | "pando") {
        return Err(Status::invalid_argument(format!("a Pando volume cannot be {fs_type:?}: leave `fsType` out")));
    }
    let options: Vec<String> = mount_flags.iter().flat_map(|it| it.split(',')).map(|it| it.trim().to_owned()).collect();
    let mut names = options.iter().filter_map(|option| option.split('=').next());
    if let Some(name) = names.find(|name| RESERVED_OPTIONS.contains(name)) {
        return Err(Status::invalid_argument(format!("a volume cannot have the mount option `{name}`: leave it out")));
    }
    if options.iter().any(|option| option.starts_with("cache_dir")) {
        return Err(Status::invalid_argument("a disk cache belongs to the node: set `diskCache` in the chart instead"));
    }
    if options.iter().any(|option| option.starts_with("context=")) {
        let cure = "leave it out, and allow pods to use FUSE with `setsebool -P virt_use_fusefs on`";
        return Err(Status::invalid_argument(format!("a volume cannot have the mount option `context`: {cure}")));
    }
    let is_read_only = matches!(mode, Mode::SingleNodeReaderOnly | Mode::MultiNodeReaderOnly);
    Ok(Access { is_read_only: is_read_only || options.iter().any(|option| option == "ro"), options })
}

/// The sizes that a request accepts.
#[derive(Clone, Copy)]
pub struct Sizes {
    least: u64,
    most: u64,
}

impl Sizes {
    pub fn new(range: Option<CapacityRange>) -> Result<Self> {
        let CapacityRange { required_bytes, limit_bytes } = range.unwrap_or_default();
        match (u64::try_from(required_bytes), u64::try_from(limit_bytes)) {
            (Ok(least), Ok(0)) => Ok(Self { least, most: u64::MAX }),
            (Ok(least), Ok(most)) if least <= most => Ok(Self { least, most }),
            _ => Err(Status::invalid_argument(format!(
                "no size is at least {required_bytes} and at most {limit_bytes} bytes: correct `capacity_range`"
            ))),
        }
    }

    /// Returns true if a volume with this quota is large enough and not too large. 0 means no quota.
    pub fn accept(self, quota: u64) -> bool {
        (self.least..=self.most).contains(&if quota == 0 { u64::MAX } else { quota })
    }

    /// Returns the size of a volume that has the size `present`, or is made from a source of that size.
    pub fn choose(self, present: u64) -> Result<u64> {
        let size = match self.least.max(present) {
            0 => DEFAULT_BYTES.min(self.most),
            size => size,
        };
        let refusal = || Status::out_of_range(format!("the volume needs {size} bytes: request at least so many"));
        self.accept(size).then_some(size).ok_or_else(refusal)
    }
}

fn own_keys(map: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    map.iter().filter(|(key, _)| !KUBERNETES_PREFIXES.iter().any(|prefix| key.starts_with(prefix)))
}

/// Checks a map in which the driver knows no key.
pub fn check_no_keys(what: &str, map: &BTreeMap<String, String>) -> Result<()> {
    match own_keys(map).next() {
        Some((key, _)) => {
            Err(Status::invalid_argument(format!("`{key}` is unknown: Pando has no {what}, so remove it")))
        }
        None => Ok(()),
    }
}

/// The parameters of a storage class.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Parameters {
    /// The directory of the volume, below the root of all volumes.
    pub directory: Option<String>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub mode: Option<u32>,
    pub max_files: Option<u64>,
    /// A clone makes separate files of hard links.
    pub splits_links: bool,
}

impl Parameters {
    pub fn parse(given: &BTreeMap<String, String>) -> Result<Self> {
        let mut parsed = Self::default();
        for (key, value) in own_keys(given) {
            let wrong = |example: &str| {
                Status::invalid_argument(format!("the parameter `{key}` is {value:?}: write {example}"))
            };
            let id =
                || value.parse().ok().filter(|id| *id != u32::MAX).ok_or_else(|| wrong(r#"a number, like "1000""#));
            match key.as_str() {
                "directory" if value.split('/').all(is_name) => parsed.directory = Some(value.clone()),
                "directory" => return Err(wrong(r#"a path below the root of the volumes, like "team-a""#)),
                "uid" => parsed.uid = Some(id()?),
                "gid" => parsed.gid = Some(id()?),
                "mode" => {
                    let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                    parsed.mode = Some(mode.ok_or_else(|| wrong(r#"an octal number, like "0770""#))?);
                }
                "maxFiles" => parsed.max_files = Some(value.parse().map_err(|_| wrong(r#"a number, like "1000000""#))?),
                "splitLinks" => parsed.splits_links = value.parse().map_err(|_| wrong(r#""true" or "false""#))?,
                _ => {
                    let known = "directory, uid, gid, mode, maxFiles and splitLinks";
                    return Err(Status::invalid_argument(format!(
                        "the parameter `{key}` is unknown: there are {known}"
                    )));
                }
            }
        }
        Ok(parsed)
    }
}

/// Returns the credential in a secret of Kubernetes. It is empty if there is no secret.
pub fn credential_in(secrets: &BTreeMap<String, String>) -> Result<String> {
    if let Some(credential) = secrets.get("credential") {
        return Ok(credential.clone());
    }
    // cert-manager stores the three parts of a credential under these keys.
    match ["tls.key", "tls.crt", "ca.crt"].map(|key| secrets.get(key)) {
        [Some(key), Some(certificate), Some(authority)] => Ok(format!("{key}\n{certificate}\n{authority}\n")),
        _ if secrets.is_empty() => Ok(String::new()),
        _ => Err(Status::invalid_argument(
            "the secret has no key `credential`: make it with `kubectl create secret generic NAME --from-file=credential=FILE`",
        )),
    }
}
