//! The defaults of the image, and what wins over them.

use biplane_server::config::{Config, Identity, Variables};

use super::{deploy, image_variables};

fn in_image(file: &str, variables: &[(&str, &str)]) -> Config {
    let own = variables.iter().map(|it| (it.0.into(), it.1.into()));
    let checked = Config::check(file, &Variables::of(image_variables().chain(own)));
    assert_eq!(checked.problems, []);
    checked.config.expect("a configuration")
}

fn advertised(config: &Config) -> String {
    let identity = Identity::new(config, None).expect("a single node");
    identity.own().advertised.clone()
}

#[test]
fn the_image_keeps_data_in_its_volume_and_listens_on_the_ports_it_exposes() {
    let (config, dockerfile) = (in_image("", &[]), deploy("Dockerfile"));
    assert!(dockerfile.contains(&format!("\nVOLUME {}\n", config.path)));
    let exposed = dockerfile.lines().find_map(|it| it.strip_prefix("EXPOSE "));
    let exposed: Vec<&str> = exposed.expect("ports").split(' ').collect();
    for (address, protocol) in [
        (&config.tcp.address, ""),
        (&config.websocket.address, ""),
        (&config.http.address, ""),
        (&config.quic.address, "/udp"),
    ] {
        let port = address.strip_prefix("0.0.0.0:").expect("a wildcard");
        assert!(exposed.contains(&&*format!("{port}{protocol}")), "{port}");
    }
    assert_eq!(advertised(&config), "127.0.0.1");
}

#[test]
fn the_file_wins_over_the_image_and_variables_over_both() {
    let file = "path = \"/from/file\"\n[tcp]\naddress = \"10.0.0.5:7000\"\n";
    let config = in_image(file, &[]);
    assert_eq!(config.path, "/from/file");
    assert_eq!(config.tcp.address, "10.0.0.5:7000");
    assert_eq!(config.http.address, "0.0.0.0:3000");
    assert_eq!(advertised(&config), "10.0.0.5");

    let variables = [
        ("IGGY_PATH", "/from/variable"),
        ("IGGY_TCP_ADDRESS", "0.0.0.0:7001"),
        ("IGGY_NODE_ADVERTISED_ADDRESS", "broker"),
    ];
    let config = in_image(file, &variables);
    assert_eq!(config.path, "/from/variable");
    assert_eq!(config.tcp.address, "0.0.0.0:7001");
    assert_eq!(advertised(&config), "broker");
}

#[test]
fn the_image_has_the_certificate_authorities() {
    let dockerfile = deploy("Dockerfile");
    let (_, last_stage) = dockerfile.rsplit_once("\nFROM ").expect("a stage");
    let installs = |it: &str| it.contains("apt-get install") && it.contains(" ca-certificates");
    assert!(last_stage.lines().any(installs));
}
