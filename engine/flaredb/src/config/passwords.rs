//! Reads the passwords that are given as files.

use std::cmp::Ordering;

use super::table::Values;
use super::values::invalid;
use super::{Config, ConfigError, Origin, Sources};

impl Sources {
    /// Sets each password from its file. The two are one setting, so the later source wins.
    pub(super) fn with_password_files(mut self) -> Result<Self, ConfigError> {
        let Values { password, password_file, http_password, http_password_file, .. } =
            &mut self.values;
        for (key, password, file_key, file) in [
            ("password", password, "password_file", password_file),
            ("http_password", http_password, "http_password_file", http_password_file),
        ] {
            let Some(path) = file.clone() else { continue };
            let fail = |why: String| invalid(file_key, path.display(), why.leak());
            let origin = self.origins[file_key];
            // Origins are declared in order of precedence.
            match (origin as u8).cmp(&(self.origins[key] as u8)) {
                Ordering::Greater => {
                    *password = Some(server_common::password::read(&path).map_err(fail)?);
                    self.origins.insert(key, origin);
                }
                Ordering::Equal => return Err(fail(format!("`{key}` is also set; remove one"))),
                Ordering::Less => {
                    *file = None;
                    self.origins.insert(file_key, Origin::Default);
                }
            }
        }
        Ok(self)
    }
}

impl Config {
    /// Returns what `check` finds in each password, given the key that has set it.
    pub(crate) fn password_warnings(&self, check: fn(&str, &str) -> Option<String>) -> Vec<String> {
        let values = &self.values;
        let all = [
            ("password", &values.password, &values.password_file),
            ("http_password", &values.http_password, &values.http_password_file),
        ];
        let warnings = all.into_iter().filter_map(|(key, password, file)| {
            let suffix = if file.is_some() { "_file" } else { "" };
            check(&format!("{key}{suffix}"), password.as_ref()?)
        });
        warnings.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the password, given a file with this text in the environment.
    fn read(text: &str, literal_origin: Origin) -> Result<String, String> {
        let (file, mut sources) = (tempfile::NamedTempFile::new().unwrap(), Sources::default());
        std::fs::write(&file, text).unwrap();
        sources.read_variable("FLAREDB_PASSWORD_FILE".as_ref(), file.path().as_os_str()).unwrap();
        sources.values.password = Some("literal".into());
        sources.origins.insert("password", literal_origin);
        let sources = sources.with_password_files().map_err(|error| error.to_string())?;
        Ok(sources.values.password.unwrap())
    }

    #[test]
    fn a_password_file_has_one_line_and_the_later_source_wins() {
        for text in [" a b ", " a b \n", " a b \r\n", " a b \n\n", "\u{feff} a b \r\n"] {
            assert_eq!(read(text, Origin::File).unwrap(), " a b ");
        }
        let large = "hidden".repeat(3000);
        for (text, cause) in
            [("\n", "empty"), ("hidden\nb", "several lines"), (large.as_str(), "larger")]
        {
            let error = read(text, Origin::File).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hidden"), "{error}");
        }
        assert!(read("a", Origin::Environment).unwrap_err().contains("`password` is also set"));
        assert_eq!(read("", Origin::Flag).unwrap(), "literal");
    }
}
