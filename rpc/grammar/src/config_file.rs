//! TOML files of the daemons.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::str::FromStr;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize as _, Deserializer};
use toml::Value;

/// Largest size of a file. It may be a pipe or a device, whose size is not known before.
const MAX_BYTES: u64 = 1 << 20;

/// Reads the configuration of a program. Without a path, the result is the default.
pub fn read<T: DeserializeOwned + Default>(path: Option<&Path>, program: &str) -> Result<T, String> {
    let Some(path) = path else { return Ok(T::default()) };
    let path = crate::path::expand_home(path)?;
    let mut bytes = Vec::new();
    let read = File::open(&path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    let length = read.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let wrong = |cause: &str| format!("{} is no configuration of {program}: {cause}", path.display());
    if length as u64 > MAX_BYTES {
        return Err(wrong("it has more than 1 MiB: check the path"));
    }
    let text = std::str::from_utf8(&bytes).map_err(|_| wrong("save it as UTF-8"))?;
    toml::from_str(text).map_err(|error| wrong(error.to_string().trim_end()))
}

/// Reads a size that is a number or a text.
pub fn size<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    crate::size::parse(&text(value)?).map(Some).map_err(D::Error::custom)
}

/// Reads a number or a text as the flag of the same name does.
pub fn parsed<'de, D: Deserializer<'de>, T: FromStr<Err = String>>(value: D) -> Result<Option<T>, D::Error> {
    text(value)?.parse().map(Some).map_err(D::Error::custom)
}

fn text<'de, D: Deserializer<'de>>(value: D) -> Result<String, D::Error> {
    Ok(match Value::deserialize(value)? {
        Value::String(text) => text,
        other => other.to_string(),
    })
}

/// Reads a text or a list of texts, and joins the list with commas.
pub fn list<'de, D: Deserializer<'de>>(value: D) -> Result<Option<String>, D::Error> {
    let value = Value::deserialize(value)?;
    let items = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
    match items.iter().map(Value::as_str).collect::<Option<Vec<_>>>() {
        Some(texts) => Ok(Some(texts.join(","))),
        None => Err(D::Error::custom(format!("{value} is no list of addresses: write [\"a:7100\", \"b:7100\"]"))),
    }
}

#[cfg(test)]
mod tests {
    #[derive(serde::Deserialize, Default, Debug, PartialEq)]
    #[serde(default)]
    struct File {
        #[serde(deserialize_with = "super::size")]
        bytes: Option<u64>,
        #[serde(deserialize_with = "super::list")]
        mons: Option<String>,
    }

    fn read(text: &str) -> Result<File, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        super::read(Some(file.path()), "a test")
    }

    #[test]
    fn an_endless_or_deeply_nested_file_is_refused() {
        assert!(super::read::<File>(Some("/dev/zero".as_ref()), "a test").unwrap_err().contains("more than 1 MiB"));
        for text in [format!("mons = {}", "[".repeat(100_000)), format!("{}a = 1", "a.".repeat(100_000))] {
            assert!(read(&text).unwrap_err().contains("recurs"));
        }
    }

    #[test]
    fn values_have_the_forms_of_flags_or_of_toml() {
        for text in ["bytes = 2048\nmons = ['a', 'b']", "\u{feff}bytes = '2K'\r\nmons = 'a,b'\r\n"] {
            assert_eq!(read(text), Ok(File { bytes: Some(2048), mons: Some("a,b".into()) }));
        }
        assert!(read("bytes = -1").unwrap_err().contains("`-1` is no size"));
        assert!(read("mons = [1]").unwrap_err().contains("no list of addresses"));
    }
}
