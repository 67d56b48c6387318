//! No line is lost in a pipe: neither before a `produce` that is stopped, nor behind a
//! `consume --group` whose reader is late or goes away.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::site::{Site, assert_fails, numbers, printed};
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::dev_cluster::text;
use crate::support::{ensure, wait_until};

fn spawn(site: &Site, words: &str) -> Child {
    let mut command = site.command(words);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command.stderr(Stdio::piped()).spawn().unwrap()
}

fn signal(process: &Child, signal: Signal) {
    kill_process(Pid::from_child(process), signal).unwrap();
}

fn wait_until_it_holds(pipe: impl AsFd, bytes: usize) {
    wait_until("the content of a pipe", LIMIT, || {
        let held = rustix::io::ioctl_fionread(&pipe).unwrap();
        ensure(held == bytes as u64, held.to_string())
    });
}

fn wait_for_group(site: &Site, field: &str, value: u64) {
    wait_until(field, LIMIT, || {
        let group = site.json("group describe s t g");
        ensure(group[field] == value, group.to_string())
    });
}

/// Ends it with SIGTERM, and returns what it said.
fn terminated(producer: Child) -> String {
    signal(&producer, Signal::TERM);
    signal(&producer, Signal::CONT);
    let output = producer.wait_with_output().unwrap();
    assert_eq!(output.status.signal(), Some(Signal::TERM.as_raw()));
    text(&output)
}

#[test]
fn a_stopped_producer_sends_the_whole_lines_that_have_arrived() {
    let site = Site::start(1);
    // Ctrl-C ends the writer too.
    for (topic, writer_ends) in [("alone", false), ("both", true)] {
        let mut producer = spawn(&site, &format!("produce s {topic} --create --linger 1h"));
        let mut input = producer.stdin.take().unwrap();
        input.write_all(numbers(0..5).as_bytes()).unwrap();
        wait_until_it_holds(&input, 0);
        // These lines are still in the pipe at the signal.
        signal(&producer, Signal::STOP);
        write!(input, "{}hal", numbers(5..300)).unwrap();
        let _open = (!writer_ends).then_some(input);
        let told = terminated(producer);
        assert!(told.contains("All up to line 300 is"), "{told}");
        assert_eq!(site.run(&format!("consume s {topic}")), numbers(0..300));

        let mut producer = spawn(&site, "produce s raw --create --raw");
        let mut input = producer.stdin.take().unwrap();
        input.write_all(b"a part\n").unwrap();
        wait_until_it_holds(&input, 0);
        signal(&producer, Signal::STOP);
        let _open = (!writer_ends).then_some(input);
        let told = terminated(producer);
        assert!(told.contains("Nothing is acknowledged"), "{told}");
        assert_eq!(site.run("consume s raw"), "");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_stopped_producer_names_its_last_line_although_its_input_goes_on() {
    let site = Site::start(1);
    let mut producer = spawn(&site, "produce s t --create --batch 1");
    let mut input = producer.stdin.take().unwrap();
    let writer = std::thread::spawn(move || while input.write_all(&b"y\n".repeat(999)).is_ok() {});
    wait_until("a message", LIMIT, || {
        let shown = text(&site.output("consume s t -n 1"));
        ensure(shown.trim() == "y", shown)
    });
    let told = terminated(producer);
    writer.join().unwrap();
    let stored = site.run("consume s t").lines().count();
    assert!(told.contains(&format!("line {stored} is")), "{told}");
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_producer_sends_its_waiting_lines_at_its_timeout() {
    let site = Site::start(1);
    site.run("topic create s t");
    let mut producer = spawn(&site, "produce s t --linger 1h --timeout 3s");
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"a\nb\nhal").unwrap();
    assert_fails(producer.wait_with_output().unwrap(), 1, "up to line 2 is");
    assert_eq!(site.run("consume s t"), "a\nb\n");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_member_stores_no_offset_of_what_its_reader_left_in_the_pipe() {
    let site = Site::start(1);
    site.produce("s t --create", numbers(0..100));
    let twelve = numbers(0..12).len();
    // The reader takes so many whole lines, in so many bytes.
    let cases = [
        ("", 0, 0),
        (" --follow", 12, twelve),
        (" --batch 7", 12, twelve + 1),
    ];
    for (flags, lines, bytes) in cases {
        let words = format!("consume s t --group g{bytes}");
        let mut member = spawn(&site, &format!("{words}{flags}"));
        let mut pipe = member.stdout.take().unwrap();
        wait_until_it_holds(&pipe, numbers(0..100).len());
        pipe.read_exact(&mut vec![0; bytes]).unwrap();
        drop(pipe);
        printed(member.wait_with_output().unwrap());
        assert_eq!(site.run(&words), numbers(lines..100), "{flags}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_follower_stores_offsets_as_its_pipe_is_read_also_of_a_partition_that_has_moved() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 2");
    site.run("consume s t --group g");
    site.produce("s t --partition 0", "a\nb\n");
    site.produce("s t --partition 1", "c\nd\n");
    let mut first = spawn(&site, "consume s t --group g --follow");
    let mut pipe = first.stdout.take().unwrap();
    wait_until_it_holds(&pipe, 8);
    pipe.read_exact(&mut [0; 2]).unwrap();
    wait_for_group(&site, "lag", 3);

    let began = Instant::now();
    let mut second = Background::start(&mut site.command("consume s t --group g --follow"));
    wait_for_group(&site, "members", 2);
    // By then the first member knows of the move.
    std::thread::sleep(Duration::from_millis(700));
    pipe.read_exact(&mut [0; 6]).unwrap();
    wait_for_group(&site, "lag", 0);
    // The new owner waits 3 s, which a loaded machine may have used up.
    let was_in_time = began.elapsed() < Duration::from_secs(3);
    signal(&first, Signal::TERM);
    printed(first.wait_with_output().unwrap());
    assert!(second.terminate().success());
    let repeated = second.told();
    assert!(repeated.is_empty() || !was_in_time, "{repeated}");
}

/// Starts a member whose output is a socket pair, as under Node.js, or else a pipe.
fn member_behind(site: &Site, is_socket: bool, flags: &str) -> (Child, std::fs::File) {
    let (ours, theirs): (OwnedFd, OwnedFd) = if is_socket {
        let (ours, theirs) = UnixStream::pair().unwrap();
        (ours.into(), theirs.into())
    } else {
        let (ours, theirs) = std::io::pipe().unwrap();
        (ours.into(), theirs.into())
    };
    let mut command = site.command(&format!("consume s t --group {flags}"));
    let member = command.stdout(theirs).stderr(Stdio::piped()).spawn();
    (member.unwrap(), ours.into())
}

#[test]
fn a_member_stores_what_is_read_from_a_socket_and_nothing_that_is_discarded() {
    let site = Site::start(1);
    let lines = numbers(0..100);
    site.produce("s t --create", &lines);
    let (member, socket) = member_behind(&site, true, "g");
    wait_until_it_holds(&socket, lines.len());
    drop(socket);
    printed(member.wait_with_output().unwrap());

    let (member, socket) = member_behind(&site, true, "g");
    assert_eq!(std::io::read_to_string(socket).unwrap(), lines);
    printed(member.wait_with_output().unwrap());
    assert_eq!(site.run("consume s t --group g"), "");
}

#[test]
fn a_member_does_not_wait_for_the_later_bytes_of_another_writer() {
    let site = Site::start(1);
    site.produce("s t --create", "ours\n");
    let (mut pipe, mut other) = std::io::pipe().unwrap();
    let mut command = site.command("consume s t --group g --timeout 1m");
    let mut member = command.stdout(other.try_clone().unwrap()).spawn().unwrap();
    wait_until_it_holds(&pipe, 5);
    // The pipe is never empty from here on.
    other.write_all(b"theirs\n").unwrap();
    let mut is_turn_to_read = true;
    let status = wait_until("the member's end", LIMIT, || {
        if is_turn_to_read {
            pipe.read_exact(&mut [0; 5]).unwrap();
        } else {
            other.write_all(b"more\n").unwrap();
        }
        is_turn_to_read = !is_turn_to_read;
        member.try_wait().unwrap().ok_or(String::new())
    });
    assert!(status.success());
    assert_eq!(site.run("consume s t --group g"), "");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_member_waits_for_a_late_reader_and_stores_nothing_unread_when_it_is_stopped() {
    let site = Site::start(1);
    let lines = numbers(0..100);
    site.produce("s t --create", &lines);
    let case = |is_socket: bool| {
        let start = |flags: &str| {
            let (member, output) = member_behind(&site, is_socket, &format!("{is_socket}-{flags}"));
            wait_until_it_holds(&output, lines.len());
            (member, output)
        };
        let left = |group: &str| site.run(&format!("consume s t --group {is_socket}-{group}"));
        let (mut late, output) = start("late");
        let (timed, _open) = start("timed --timeout 10s");
        let (stopped, _open) = start("stopped --follow");
        signal(&stopped, Signal::TERM);

        let mut told = BufReader::new(late.stderr.take().unwrap()).lines();
        assert!(told.next().unwrap().unwrap().contains("waiting until"));
        assert_eq!(std::io::read_to_string(output).unwrap(), lines);
        assert!(late.wait().unwrap().success());
        assert_eq!(left("late"), "");
        for (member, code, group) in [(stopped, 0, "stopped"), (timed, 1, "timed")] {
            assert_fails(member.wait_with_output().unwrap(), code, "output is unread");
            assert_eq!(left(group), lines, "{group}");
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| case(true));
        case(false);
    });
}
