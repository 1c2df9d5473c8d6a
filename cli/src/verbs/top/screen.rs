//! [`Screen`]: the terminal while `pando top` runs.

use std::io::{self, Write as _};

use console::{style, truncate_str};
use crossterm::terminal::{self, Clear, ClearType, EnterAlternateScreen, LeaveAlternateScreen};
use crossterm::{cursor, execute, queue};

use super::frame::{Emphasis, Line};

/// The size of a terminal that does not know its own.
const USUAL_SIZE: (u16, u16) = (80, 24);

/// See the [module](self). Dropping it restores the terminal.
pub struct Screen(());

impl Screen {
    pub fn enter() -> io::Result<Self> {
        terminal::enable_raw_mode()?;
        let screen = Self(());
        execute!(io::stdout(), EnterAlternateScreen, cursor::Hide)?;
        Ok(screen)
    }

    /// Returns the numbers of columns and lines.
    pub fn size(&self) -> (usize, usize) {
        let (width, height) = terminal::size().ok().filter(|size| size.0 > 0 && size.1 > 0).unwrap_or(USUAL_SIZE);
        (width.into(), height.into())
    }

    pub fn draw(&self, lines: &[Line]) -> io::Result<()> {
        let (width, height) = self.size();
        // One write for the whole frame prevents flicker.
        let mut frame = Vec::new();
        for row in 0..height {
            queue!(frame, cursor::MoveTo(0, row as u16), Clear(ClearType::CurrentLine))?;
            let Some(Line(emphasis, text)) = lines.get(row) else { continue };
            let text = truncate_str(text, width, "…").into_owned();
            let styled = match emphasis {
                Emphasis::None => style(text),
                Emphasis::Heading => style(format!("{text:width$}")).reverse(),
                Emphasis::Good => style(text).green(),
                Emphasis::Warning => style(text).yellow(),
                Emphasis::Bad => style(text).red().bold(),
            };
            write!(frame, "{styled}")?;
        }
        io::stdout().write_all(&frame)?;
        io::stdout().flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = execute!(io::stdout(), cursor::Show, LeaveAlternateScreen);
        let _ = terminal::disable_raw_mode();
    }
}
