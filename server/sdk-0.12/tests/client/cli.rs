//! Every command of the official CLI that reaches a server.

use std::process::Command;

use crate::site::{Site, Way, program};

/// A command, and what it prints. One behind `!` is refused, as docs/compatibility.md says.
/// One behind `?` also edits the desktop's keyring and fails without one, so the next line shows
/// that the server did its part.
const COMMANDS: &str = "\
ping => Ping
me => TCP
stats => Streams
snapshot --snapshot-types test => snapshot
cluster metadata => 127.0.0.1
options topic => replication_factor
client list => TCP
client get 999999 => not found
stream create old => created
stream update old --name s => updated
stream list => Topics
stream get s => Stream name
topic create s old 2 none 15days => created
topic update s old --name t --message-expiry 1day => updated
topic list s => 1day
topic get s t => 1day
partition create s t 2 => Created
partition delete s t 1 => Deleted
message send --partition-id 0 s t hello world => Sent
message send s t balanced => Sent
message send --message-key k s t keyed => Sent
message poll --offset 1 s t 0 => world
message poll --next --auto-commit s t 0 => hello
consumer-offset set reader s t 0 1 => set to 1
consumer-offset get reader s t 0 => Stored offset
segment delete s t 0 1 => Deleted
consumer-group create s t workers => created
consumer-group list s t => workers
consumer-group get s t workers => workers
consumer-group delete s t workers => deleted
user create ann secret => created
user name ann bob => updated
user password bob secret better => changed
user permissions bob --global-permissions r_srv => updated
user status bob inactive => updated
user list => inactive
user get bob => inactive
user delete bob => deleted
pat create key 1day => created
pat list => key
?pat delete key => Executing
pat create key 1day => created
!metadata changes => unavailable
topic delete s t => deleted
stream delete s => deleted";

#[test]
#[ignore = "needs the CLI: scripts/sdk-0.12 --long"]
fn every_command_works_or_is_refused_as_documented() {
    for nodes in [1, 3] {
        let (site, mut wrong) = (Site::start(nodes, Way::Tcp), Vec::new());
        for (line, node) in COMMANDS.lines().zip(site.nodes.all().cycle()) {
            let (command, expected) = line.split_once(" => ").unwrap();
            let output = Command::new(program("OFFICIAL_CLI"))
                .current_dir(site.nodes.folder())
                .env("IGGY_HOME", site.nodes.folder())
                .args([
                    "-u",
                    crate::USER,
                    "-p",
                    crate::PASSWORD,
                    "--tcp-server-address",
                ])
                .arg(site.nodes.address(node).to_string())
                .args(command.trim_start_matches(['!', '?']).split(' '))
                .output()
                .unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            let exits_right =
                command.starts_with('?') || output.status.success() != command.starts_with('!');
            if !exits_right || !text.contains(expected) {
                wrong.push(format!("{line}\n{text}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
