//! `pando setting`. JSON: `name`, `value`, `number` (the value as a number, even if it has a name); in the list also
//! `default`, `min`, `max`, `help`; after `set` also `map_epoch`.

use pando_cluster_map::settings;
use serde_json::json;

use crate::args::SettingCommand;
use crate::failure::Result;
use crate::output;
use crate::session::Session;

pub async fn run(session: &Session, command: SettingCommand) -> Result<()> {
    match command {
        SettingCommand::Get { name } => get(session, &name).await,
        SettingCommand::Set { name, value } => set(session, &name, &value).await,
        SettingCommand::List => list(session).await,
    }
}

/// Returns the number that a value stands for. `None` means that only a newer program knows the name of the value.
fn number(name: &str, value: &str) -> Option<u64> {
    value.parse().ok().or_else(|| settings::find(name)?.parse(value))
}

async fn get(session: &Session, name: &str) -> Result<()> {
    let value = session.admin()?.get_setting(name).await?;
    session.report(json!({"name": name, "value": value, "number": number(name, &value)}), value)
}

async fn set(session: &Session, name: &str, value: &str) -> Result<()> {
    // Mons of a release read only numbers.
    let normalized = settings::find(name).and_then(|known| known.normalize(value).ok());
    let value = normalized.as_deref().unwrap_or(value);
    let epoch = session.admin()?.set_setting(name, value).await?;
    session.confirm(json!({"name": name, "value": value, "number": number(name, value), "map_epoch": epoch.0}))
}

async fn list(session: &Session) -> Result<()> {
    let all = session.admin()?.list_settings().await?;
    let mut rows = Vec::new();
    for setting in all {
        let known = settings::find(&setting.name);
        if session.json {
            output::object(json!({
                "name": setting.name,
                "value": setting.value,
                "number": number(&setting.name, &setting.value),
                "default": known.map(|known| known.text(known.initial())),
                "min": known.map(|known| known.text(known.min)),
                "max": known.map(|known| known.text(known.max)),
                "help": known.map(|known| known.help),
            }))?;
            continue;
        }
        let default = known.map(|known| known.text(known.initial())).unwrap_or_default();
        rows.push(vec![setting.name, setting.value, default, known.map_or("", |known| known.help).to_owned()]);
    }
    if session.json { Ok(()) } else { output::table(&["NAME", "VALUE", "DEFAULT", "WHAT"], &rows) }
}
