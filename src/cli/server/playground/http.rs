//! The HTTP ports of a playground, and the links to its console.

use super::layout::Layout;
use crate::cli::console::{own_user, read_url};
use crate::console::token::{DEFAULT_TTL, Login, Role};
use crate::error::Error;
use crate::peers::identity::Keyring;

/// Returns the paragraph with an administrator's link to the first replica's console.
pub fn welcome(layout: &Layout) -> Result<String, Error> {
    let urls = layout.replicas.iter().map(|replica| read_url(&replica.data));
    let urls = urls.collect::<Result<Vec<_>, _>>()?;
    let login = Login::new(Role::Admin, own_user(), DEFAULT_TTL)?;
    let link = login.link(&Keyring::read(&layout.key())?, &urls[0]);
    let mut text = format!("\nThis link logs in to the console as an administrator:\n\n  {link}\n");
    if urls.len() > 1 {
        text += &format!("\nIts token is also valid at {}\n", urls[1..].join(" "));
    }
    Ok(text)
}
