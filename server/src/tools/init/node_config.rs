//! The configuration and the secrets of each host's folder.

use std::fmt::Write as _;

use super::ROOT;
use super::host::Host;
use super::output::{Output, quoted};
use crate::config::{CONFIG_DIR, Ports, is_loopback};
use crate::tools::connect::Outcome;

pub(super) struct Roster<'a> {
    name: &'a str,
    hosts: &'a [Host],
    ports: Ports,
}

impl<'a> Roster<'a> {
    pub(super) fn new(name: &'a str, hosts: &'a [Host], first_port: Option<u16>) -> Outcome<Self> {
        if ![1, 3, 5].contains(&hosts.len()) {
            return Err(format!("name 1, 3 or 5 hosts, not {}", hosts.len()).into());
        }
        let local = hosts.iter().filter(|it| is_loopback(it.as_str())).count();
        if local != 0 && local != hosts.len() {
            return Err("other hosts cannot reach a node on loopback: name its address".into());
        }
        if name.trim().is_empty() {
            return Err("--cluster-name must not be blank".into());
        }
        let [tcp, http, websocket, quic, tcp_replica] = match first_port {
            Some(first) => [0, 1, 2, 3, 4].map(|next| first + next),
            None => [8090, 3000, 8092, 8080, 9090],
        };
        let ports = Ports {
            tcp,
            tcp_replica,
            quic,
            http,
            websocket,
        };
        Ok(Self { name, hosts, ports })
    }

    fn is_cluster(&self) -> bool {
        self.hosts.len() > 1
    }

    pub(super) fn add_nodes(&self, output: &mut Output, password: &str, shared_secret: &str) {
        let password = quoted(password);
        let mut secrets = format!("IGGY_ROOT_USERNAME={ROOT}\nIGGY_ROOT_PASSWORD={password}\n");
        if self.is_cluster() {
            let _ = writeln!(secrets, "IGGY_CLUSTER_AUTH_SHARED_SECRET={shared_secret}");
        }
        output.say("Copy each host's folder to that host, and run its line in that folder:");
        for (id, host) in self.hosts.iter().enumerate() {
            output.add(format!("{host}/cluster.toml"), self.config(host));
            output.add(format!("{host}/secrets.env"), &secrets);
            output.command(format!(
                "IGGY_ENV_PATH=secrets.env biplane serve --config cluster.toml --data data \
                 --replica-id {id}    # {host}"
            ));
        }
        let (first, trust) = (&self.hosts[0], output.shown("client/ca.pem"));
        let password = format!("$(cat {})", quoted(&output.shown("client/root.password")));
        output.say("When all nodes run, log in:");
        output.command(format!(
            "BIPLANE_PASSWORD={password} biplane login --username {ROOT} --address {} \
             --cert-file {}",
            quoted(&format!("https://{}", first.with_port(self.ports.http))),
            quoted(&trust)
        ));
        output.command("biplane status".to_owned());
        output.say(format!(
            "Applications connect to iggy://{ROOT}:PASSWORD@{}?tls=true&tls_ca_file={trust}",
            first.with_port(self.ports.tcp)
        ));
    }

    /// A wildcard also works behind NAT, and `::` includes IPv4. Nodes on loopback share a machine,
    /// so each takes its own address.
    fn bind_address(&self, host: &Host) -> Host {
        match host.as_str() {
            "localhost" => Host::unchecked("127.0.0.1"),
            text if is_loopback(text) => host.clone(),
            _ if self.hosts.iter().any(Host::may_have_ipv6) => Host::unchecked("::"),
            _ => Host::unchecked("0.0.0.0"),
        }
    }

    fn config(&self, host: &Host) -> String {
        let Ports {
            tcp,
            tcp_replica,
            quic,
            http,
            websocket,
        } = self.ports;
        let bind = self.bind_address(host);
        let files =
            format!("cert_file = \"{CONFIG_DIR}node.pem\"\nkey_file = \"{CONFIG_DIR}node.key\"\n");
        let trust = format!("ca_file = \"{CONFIG_DIR}ca.pem\"\n");
        let own = "enabled = true\nself_signed = false\n";
        let mut text = format!(
            "# The node at {host}. `biplane config example` explains all keys.\n\
             # {CONFIG_DIR} is the folder of this file.\n\n\
             # --data overrides this.\n\
             path = \"/var/lib/biplane\"\n"
        );
        for (name, port, table, switches) in [
            ("tcp", tcp, "tls", own),
            ("websocket", websocket, "tls", own),
            ("http", http, "tls", &format!("enabled = true\n{trust}")),
            ("quic", quic, "certificate", "self_signed = false\n"),
        ] {
            let address = bind.with_port(port);
            let _ = write!(
                text,
                "\n[{name}]\naddress = \"{address}\"\n\n[{name}.{table}]\n{switches}{files}"
            );
        }
        let _ = writeln!(text, "\n[cluster]\nname = {}", toml::Value::from(self.name));
        if !self.is_cluster() {
            let _ = writeln!(text, "\n[node]\nadvertised_address = \"{host}\"");
            return text;
        }
        let _ = write!(
            text,
            "enabled = true\nreplica_bind_ip = \"{bind}\"\n\n\
             [cluster.auth]\nenabled = true\n\n\
             [cluster.tls]\nenabled = true\n{trust}{files}"
        );
        for (id, host) in self.hosts.iter().enumerate() {
            let _ = writeln!(
                text,
                "\n[[cluster.nodes]]\nname = \"node-{id}\"\nreplica_id = {id}\nip = \"{host}\"\n\
                 ports = {{ tcp = {tcp}, websocket = {websocket}, http = {http}, quic = {quic}, \
                 tcp_replica = {tcp_replica} }}"
            );
        }
        text
    }
}
