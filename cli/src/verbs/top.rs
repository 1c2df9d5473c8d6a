//! `pando top`. JSON, one object per update: the fields of `GetActivityResponse` in
//! `proto/proto/pando/mon/v1/activity.proto`, such as `health`, `traffic`, `ranks`, `osds`, `subtrees`, `clients` and
//! `waits`.

pub(crate) mod frame;
mod screen;

use std::io::IsTerminal as _;
use std::time::Duration;

use crossterm::event::{Event, EventStream, KeyCode, KeyModifiers};
use futures_util::{StreamExt as _, stream};
use pando_proto::mon::GetActivityRequest;
use serde_json::json;

use self::frame::Line;
use self::screen::Screen;
use crate::args::TopArgs;
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::output;
use crate::session::Session;

/// The numbers of subtrees and of clients without `--limit`.
const PRINTED_ROWS: u32 = 20;
const MAX_SCREEN_ROWS: u32 = 200;
/// The screen loses its figures if an update takes longer.
const UPDATE_LIMIT: Duration = Duration::from_millis(3500);

pub async fn run(session: &Session, args: &TopArgs) -> Result<()> {
    let has_terminal = std::io::stdout().is_terminal() && std::io::stdin().is_terminal();
    let is_live = has_terminal && !session.json && args.count.is_none();
    let limit = args.limit.unwrap_or(if is_live { MAX_SCREEN_ROWS } else { PRINTED_ROWS });
    let request = GetActivityRequest { subtrees: limit, clients: limit };
    if is_live {
        return show_live(session, request, args.interval).await;
    }
    let admin = session.admin()?;
    for update in 0..args.count.unwrap_or(1) {
        if update > 0 {
            tokio::time::sleep(args.interval).await;
        }
        let activity = admin.activity(request).await?;
        if session.json {
            output::line(json!(activity).to_string())?;
        } else {
            frame::lines(&activity, usize::MAX, usize::MAX)
                .into_iter()
                .try_for_each(|Line(_, text)| output::line(text))?;
        }
    }
    Ok(())
}

async fn show_live(session: &Session, request: GetActivityRequest, interval: Duration) -> Result<()> {
    // A wrong address or credential ends the command. Later failures are shown, and may pass.
    let mut answer = Ok(session.admin()?.activity(request).await?);
    let admin = session.mon()?.with_limit(UPDATE_LIMIT).admin();
    let mut updates = Box::pin(stream::repeat(()).then(async |()| {
        tokio::time::sleep(interval).await;
        admin.activity(request).await
    }));
    let mut interrupts = Interrupts::watch()?;
    let failed = |error| Failure::output(&error);
    let screen = Screen::enter().map_err(failed)?;
    let mut keys = EventStream::new();
    loop {
        let (width, height) = screen.size();
        let lines = match &answer {
            Ok(activity) => frame::lines(activity, width, height),
            Err(error) => frame::lines_without_figures(&session.mons(), error, width),
        };
        screen.draw(&lines).map_err(failed)?;
        tokio::select! {
            Some(next) = updates.next() => answer = next,
            interrupted = interrupts.next() => return Err(interrupted),
            event = keys.next() => match event {
                Some(Ok(Event::Key(key))) => match (key.code, key.modifiers) {
                    (KeyCode::Char('q') | KeyCode::Esc, _) | (KeyCode::Char('c'), KeyModifiers::CONTROL) => return Ok(()),
                    _ => {}
                },
                // The size may have changed.
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return Ok(()),
            },
        }
    }
}
