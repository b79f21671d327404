//! Runs a shell in a real terminal provided by tmux, so that tests can type into it and read its
//! screen.

use std::fs;
use std::process::{Command, Output};
use std::thread;
use std::time::Duration;

use crate::support::{
    PATIENCE, Running, Sandbox, assert_code, boot, finish, line_of, require, stdout,
};

/// The delay between screen captures, each of which spawns a process.
const LOOK: Duration = Duration::from_millis(20);

/// A shell in a terminal of 80 columns by 24 rows.
pub(crate) struct Terminal<'a> {
    sandbox: &'a Sandbox,
}

impl<'a> Terminal<'a> {
    pub(crate) fn open(sandbox: &'a Sandbox) -> Self {
        require("tmux");
        let terminal = Self { sandbox };
        fs::write(sandbox.file("shell"), "PS1='$ '\n").unwrap();
        let shell = format!("ENV={} exec sh -i", sandbox.file("shell").display());
        let output = terminal.tmux(&[
            "-f",
            "/dev/null",
            "new-session",
            "-d",
            "-x",
            "80",
            "-y",
            "24",
            &shell,
        ]);
        assert_code(&output, 0);
        terminal.wait_to_see("$");
        terminal
    }

    pub(crate) fn tmux(&self, arguments: &[&str]) -> Output {
        // Copy the sandbox's environment to tmux, so that the shell inherits it.
        let mut command = self.sandbox.leaselock(&[]);
        let mut tmux = Command::new("tmux");
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => tmux.env(name, value),
                None => tmux.env_remove(name),
            };
        }
        command = tmux;
        command.env_remove("TMUX").env_remove("NO_COLOR").current_dir(self.sandbox.files());
        finish(command.arg("-u").arg("-S").arg(self.sandbox.file("tmux")).args(arguments))
    }

    /// Runs `command` in the shell, which then prints its exit code.
    pub(crate) fn run(&self, command: &str) {
        let line = command.replace("leaselock", env!("CARGO_BIN_EXE_leaselock"));
        // Type everything on one line, because the shell reads its terminal settings between lines.
        fs::write(self.sandbox.file("script"), format!("{line}\n")).unwrap();
        self.type_in("stty -a > before; . ./script; echo code $?; stty -a > after; echo > ended");
        self.press("Enter");
    }

    pub(crate) fn type_in(&self, text: &str) {
        assert_code(&self.tmux(&["send-keys", "-l", text]), 0);
    }

    pub(crate) fn press(&self, key: &str) {
        assert_code(&self.tmux(&["send-keys", key]), 0);
    }

    pub(crate) fn screen(&self) -> String {
        stdout(&self.tmux(&["capture-pane", "-p"]))
    }

    #[track_caller]
    pub(crate) fn wait_to_see(&self, text: &str) -> String {
        let mut last = String::new();
        let end = boot() + PATIENCE;
        while boot() < end {
            last = self.screen();
            if last.contains(text) {
                return last;
            }
            thread::sleep(LOOK);
        }
        panic!("waited in vain for {text:?} in\n{last}");
    }

    /// Waits for the command to exit with `code`, and checks that it restored the terminal. Returns
    /// the screen.
    #[track_caller]
    pub(crate) fn assert_as_before(&self, code: i32) -> String {
        line_of(&self.sandbox.file("ended"));
        let screen = self.wait_to_see(&format!("code {code}"));
        assert!(screen.contains("stty -a > before"), "what was there is there again: {screen}");
        let read = |name| fs::read_to_string(self.sandbox.file(name)).unwrap();
        assert_eq!(read("before"), read("after"));
        let flags = ["display-message", "-p", "#{alternate_on} #{cursor_flag}"];
        assert_eq!(stdout(&self.tmux(&flags)).trim(), "0 1", "no other screen, and a cursor");
        screen
    }
}

impl Drop for Terminal<'_> {
    fn drop(&mut self) {
        self.tmux(&["kill-server"]);
    }
}

/// Starts a run that holds `lock` until the returned value is dropped.
pub(crate) fn hold(sandbox: &Sandbox, lock: &str, options: &[&str]) -> Running {
    let ready = format!("ready-{}", lock.replace('/', "-"));
    let mut command = sandbox.leaselock(&["run"]);
    command.args(options).arg(lock).args(["--", "sh", "-c"]);
    let run = Running::start(command.arg(format!("echo > {ready}; sleep 1000")));
    line_of(&sandbox.file(&ready));
    run
}
