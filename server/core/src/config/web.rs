//! The keys of trusted issuers and of the web UI.

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use super::Config;
use super::problem::Problems;
use super::warning::Warning;

/// An entry of `[[http.jwt.trusted_issuers]]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct TrustedIssuer {
    pub issuer: String,
    pub audience: String,
    pub jwks_url: String,
    pub user_id: u32,
    pub username: Option<String>,
}

/// Settings of the HTTP listener beside [`super::Http`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebSettings {
    /// `http.web_ui_path`, while `http.web_ui` is on.
    pub ui_folder: Option<PathBuf>,
    pub issuers: Vec<TrustedIssuer>,
    pub jwks_refresh_interval: Duration,
    pub jwks_max_age: Duration,
}

impl Config {
    pub fn web_settings(&self) -> WebSettings {
        let folder = &self.http.web_ui_path;
        let entries = self.http.jwt.trusted_issuers.iter().cloned();
        WebSettings {
            ui_folder: (self.http.web_ui && !folder.trim().is_empty()).then(|| folder.into()),
            // The schema has checked their form.
            issuers: entries.filter_map(|entry| entry.try_into().ok()).collect(),
            jwks_refresh_interval: self.http.jwt.jwks_refresh_interval.0,
            jwks_max_age: self.http.jwt.jwks_max_age.0,
        }
    }
}

pub(super) fn validate(config: &Config, problems: &mut Problems, warnings: &mut Vec<Warning>) {
    let settings = config.web_settings();
    problems.check(
        settings.jwks_refresh_interval >= Duration::from_secs(1),
        "http.jwt.jwks_refresh_interval",
        "must be at least 1s",
    );
    problems.check(
        settings.jwks_max_age >= settings.jwks_refresh_interval,
        "http.jwt.jwks_max_age",
        "must be at least http.jwt.jwks_refresh_interval",
    );
    for (index, entry) in settings.issuers.iter().enumerate() {
        let key = |name: &str| format!("http.jwt.trusted_issuers[{index}].{name}");
        for (name, text) in [
            ("issuer", Some(&entry.issuer)),
            ("audience", Some(&entry.audience)),
            ("username", entry.username.as_ref()),
        ] {
            let is_blank = text.is_some_and(|text| text.trim().is_empty());
            problems.check(!is_blank, &key(name), "must not be blank");
        }
        problems.check_url(&key("jwks_url"), &entry.jwks_url);
        let is_repeated = settings.issuers[..index]
            .iter()
            .any(|it| it.issuer == entry.issuer && it.audience == entry.audience);
        if is_repeated {
            warnings.push(Warning::general(format!(
                "http.jwt.trusted_issuers[{index}] has no effect: an earlier entry has the same \
                 issuer and audience"
            )));
        }
    }
    if config.http.enabled && config.http.web_ui && settings.ui_folder.is_none() {
        warnings.push(Warning::general(
            "http.web_ui is on, but /ui serves nothing: set http.web_ui_path to a folder with the \
             built web UI. The cluster page is at /",
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Variables;

    fn check(changed: (&str, &str)) -> Result<WebSettings, String> {
        let entry = [
            ("ISSUER", "https://issuer"),
            ("AUDIENCE", "iggy"),
            ("JWKS_URL", "https://issuer/keys"),
            ("USER_ID", "1"),
        ];
        let entry = entry.into_iter().filter(|(name, _)| *name != changed.0);
        let variables = entry.chain([changed]).map(|(name, value)| {
            let name = format!("IGGY_HTTP_JWT_TRUSTED_ISSUERS_0_{name}");
            (name, value.to_owned())
        });
        let checked = Config::check("", &Variables::of(variables));
        match checked.problems.first() {
            Some(problem) => Err(problem.to_string()),
            None => Ok(checked.config.unwrap().web_settings()),
        }
    }

    #[test]
    fn an_issuer_is_read_from_variables_and_never_maps_to_root() {
        let settings = check(("USERNAME", "partner")).unwrap();
        assert_eq!(settings.issuers[0].username.as_deref(), Some("partner"));
        assert_eq!(settings.jwks_refresh_interval, Duration::from_secs(300));
        for (name, value) in [
            ("USER_ID", "0"),
            ("USER_ID", ""),
            ("ISSUER", " "),
            ("JWKS_URL", "issuer/keys"),
            ("JWKS_URL", "file:///keys"),
        ] {
            let error = check((name, value)).unwrap_err();
            assert!(error.contains(&name.to_lowercase()), "{error}");
        }
    }
}
