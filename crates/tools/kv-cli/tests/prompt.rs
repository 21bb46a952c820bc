//! Tests the prompt on a pseudo-terminal.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use kv_testkit::programs;
use rustix::fs::{Mode, OFlags, open};
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{grantpt, ptsname, unlockpt};
use tempfile::TempDir;

use crate::fake::Fake;

/// Time limit for every step.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A user who types into a program on a pseudo-terminal, and reads the screen.
pub(crate) struct Person {
    keyboard: File,
    screen: Receiver<Vec<u8>>,
    /// Output that [`sees`](Self::sees) has not consumed yet.
    unseen: Vec<u8>,
    program: Child,
    pub(crate) state: TempDir,
}

impl Person {
    pub(crate) fn at(server: &Fake) -> Self {
        Self::at_address(&server.address)
    }

    fn at_address(address: &str) -> Self {
        let mut program = programs::command(env!("CARGO_BIN_EXE_kv-cli"));
        Self::running(program.args(["--endpoints", address, "--timeout", "20s"]))
    }

    pub(crate) fn running(program: &mut Command) -> Self {
        // `openpt` opens the same device, but has no flag for close-on-exec on macOS.
        let ours =
            open("/dev/ptmx", OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty())
                .expect("a terminal");
        grantpt(&ours).expect("it is ours");
        unlockpt(&ours).expect("it is ours");
        let name = ptsname(&ours, Vec::new()).expect("it has a name");
        let theirs =
            File::options().read(true).write(true).open(OsStr::from_bytes(name.as_bytes()));
        let theirs = theirs.expect("it can be opened");

        let state = TempDir::new().expect("a directory");
        let twin = || theirs.try_clone().expect("a descriptor");
        let program = program
            .envs([("TERM", OsStr::new("xterm")), ("XDG_STATE_HOME", state.path().as_os_str())])
            .stdin(twin())
            .stdout(twin())
            .stderr(twin())
            .spawn()
            .expect("the program starts");

        let keyboard = File::from(ours);
        let mut output = keyboard.try_clone().expect("a descriptor");
        let (show, screen) = channel();
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            // Reading fails when the program has closed its end.
            while let Ok(count) = output.read(&mut bytes)
                && show.send(bytes[..count].to_vec()).is_ok()
            {}
        });

        Self { keyboard, screen, unseen: Vec::new(), program, state }
    }

    pub(crate) fn id(&self) -> i32 {
        self.program.id().cast_signed()
    }

    pub(crate) fn types(&mut self, keys: &[u8]) {
        self.keyboard.write_all(keys).expect("the terminal takes it");
    }

    /// Waits for this text on the screen, and returns the output before it.
    pub(crate) fn sees(&mut self, text: &str) -> String {
        loop {
            let shown = String::from_utf8_lossy(&self.unseen).into_owned();
            if let Some((before, after)) = shown.split_once(text) {
                self.unseen = after.as_bytes().to_vec();
                return before.to_owned();
            }

            let more = self.screen.recv_timeout(TIMEOUT);
            let more = more.unwrap_or_else(|error| panic!("{error}: no {text:?} in {shown:?}"));
            self.unseen.extend(more);
        }
    }
}

impl Drop for Person {
    fn drop(&mut self) {
        let _ = self.program.kill();
        let _ = self.program.wait();
    }
}

/// Lines that arrive while a command is running must not be lost.
#[test]
fn lines_that_come_at_once_are_all_carried_out() {
    let server = Fake::store();
    let mut person = Person::at(&server);
    person.sees("kv> ");

    person.types(b"put a {\"one\":1}\nput b two\rlist --values\r");
    person.sees("a\t{\"one\":1}\r\nb\ttwo\r\n");
}

/// A terminal with Latin-1 sends such a byte for an accent. The text after it must not run as a
/// command of its own.
#[test]
fn a_byte_that_is_not_utf8_drops_its_line_and_the_prompt_goes_on() {
    let server = Fake::store();
    let mut person = Person::at(&server);
    person.sees("kv> ");

    person.types(b"put name Andr\xe9\rput name other\r");
    person.sees("kv-cli: the input is not valid UTF-8 and was discarded");

    person.sees("kv> ");
    person.types(b"get name\r");
    let shown = person.sees("not found");
    assert!(!shown.contains("ok"), "{shown}");

    person.sees("kv> ");
    person.types(b"put name \"Andr\\xe9\"\r");
    person.sees("ok");

    person.types(b"quit\r");
    let ended = person.program.wait().expect("it was started");
    assert_eq!(ended.code(), Some(0));
}

#[test]
fn keys_are_completed_one_step_at_a_time() {
    let server = Fake::real_store();
    let mut person = Person::at(&server);
    person.sees("kv> ");
    person.types(b"put app/one first\rput app/two second\r");
    person.sees("ok");
    person.sees("ok");

    person.sees("kv> ");
    person.types(b"get a\t");
    person.sees("app/");
    person.types(b"t\t\r");
    person.sees("second");
}

#[test]
fn ctrl_c_ends_a_watch_and_not_the_prompt() {
    let server = Fake::real_store();
    let mut person = Person::at(&server);
    person.sees("kv> ");
    person.types(b"put colour green\rwatch colour --current\r");
    person.sees("2\tput\tcolour\tgreen");

    let program = Pid::from_child(&person.program);
    kill_process(program, Signal::INT).expect("it runs");
    person.sees("kv> ");
    person.types(b"get colour\r");
    person.sees("green\r\n");
}

#[test]
fn a_previous_value_does_not_control_the_terminal() {
    let server = Fake::real_store();
    let mut person = Person::at(&server);
    person.sees("kv> ");

    person.types(b"put a \"\\x41\\x1b[2J\"\rput a b --prev\r");
    person.sees("A\\x1b[2J");
}

/// Without a response, each refresh takes longer than the pause between two.
#[test]
fn ctrl_c_ends_a_watched_status_of_a_cluster_that_hangs() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let mut person = Person::at_address(&silent.local_addr().expect("it is bound").to_string());
    person.sees("kv> ");
    person.types(b"status --watch\r");
    person.sees("kv-cli: ");

    kill_process(Pid::from_child(&person.program), Signal::INT).expect("it runs");
    person.sees("kv> ");
}

#[test]
fn completion_does_not_send_the_control_characters_of_a_key_to_the_terminal() {
    let server = Fake::store();
    for key in ["app\x1b]0;title\x07", "apple"] {
        assert_eq!(crate::runs::at(&server, &["put", key, "ripe"]).code, 0);
    }

    let mut person = Person::at(&server);
    person.sees("kv> ");
    // A completion times out on a busy machine, so the test cannot rely on its result.
    person.types(b"get ap\t\t\r");
    person.types(b"get apple\r");
    assert!(!person.sees("ripe").contains("\x1b]0;"));
}
