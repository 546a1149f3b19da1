//! Declares the settings once, for their struct, their defaults and the sample file.

use toml::Table;

/// Declares a struct with one field for each setting, its defaults, and its `SETTINGS`.
macro_rules! settings {
    ($(#[$meta:meta])* $visibility:vis struct $config:ident;
        $($(#[doc = $doc:literal])+ $name:ident: $type:ty = $default:expr
        $(, example $example:literal)?;)+) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        $visibility struct $config { $($(#[doc = $doc])+ pub $name: $type,)+ }

        impl Default for $config {
            fn default() -> $config { $config { $($name: $default,)+ } }
        }

        impl $config {
            pub(super) const SETTINGS: &[Setting] = &[$(Setting {
                name: stringify!($name),
                doc: &[$($doc),+],
                example: settings!(@example $($example)?),
            },)+];
        }
    };
    (@example $example:literal) => { Some($example) };
    (@example) => { None };
}
pub(super) use settings;

/// One setting's entry in the sample file.
pub(super) struct Setting {
    pub name: &'static str,
    pub doc: &'static [&'static str],
    /// An example value in TOML, for a setting without a default.
    pub example: Option<&'static str>,
}

impl Setting {
    /// Returns the entry's text, which starts with an empty line.
    pub fn entry(&self, defaults: &Table) -> String {
        let doc = String::from_iter(self.doc.iter().flat_map(|line| ["#", line, "\n"]));
        let (label, value) = match (self.example, defaults.get(self.name)) {
            (Some(example), _) => ("Example", example.to_owned()),
            (None, Some(default)) => ("Default", default.to_string()),
            (None, None) => unreachable!("a setting has a default or an example"),
        };

        format!("\n{doc}# {label} value:\n#{} = {value}\n", self.name)
    }
}
