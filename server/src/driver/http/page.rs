//! The cluster page at `/`, and its files below `/page/`. They are part of the binary, need no
//! build step and load nothing from elsewhere. The page shows nothing before a login; then it asks
//! the routes that any client may ask. `page/main.js` has a map of its modules.

use super::answer::Answer;

/// Files of this node, requests to the nodes, and no way from a string to markup or code. The
/// policy cannot list the nodes: it is served before a login, and the roster is not public.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
     connect-src http: https:; img-src 'self'; base-uri 'none'; form-action 'none'; \
     frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const INDEX: &str = "index.html";

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("page/", $name)))),*] };
}

/// Names and contents.
const FILES: &[(&str, &str)] = files![
    "chart.js",
    "cluster.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "index.html",
    "main.js",
    "messages.js",
    "overview.js",
    "payload.js",
    "reader.js",
    "replication.js",
    "session.js",
    "style.css",
    "topic.js",
    "trouble.js",
    "usage.js",
];

/// The file of this name; the page itself for the empty name.
pub(crate) fn file(name: &str) -> Answer {
    let name = if name.is_empty() { INDEX } else { name };
    let Some((_, content)) = FILES.iter().find(|(known, _)| *known == name) else {
        return Answer::empty(404);
    };
    let content_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    Answer::of(200, content_type, *content)
        .with("content-security-policy", POLICY)
        .with("referrer-policy", "no-referrer")
        .with("x-content-type-options", "nosniff")
        .with("cache-control", "no-store")
        .without_view()
}
