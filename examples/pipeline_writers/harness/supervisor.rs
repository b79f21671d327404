//! Starts the writers and collects their events. With `--chaos`, it also freezes and kills writers,
//! one at a time.

use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::options::Options;
use super::process::{ARGUMENT, Config};
use super::{now, sleep};
use crate::source::Rows;
use crate::table::Error;

const TICK: Duration = Duration::from_millis(20);
/// How long to wait at the end of a run for the writers to take over, and then for them to stop.
/// Even a very busy host needs far less.
const TIMEOUT: Duration = Duration::from_mins(5);

/// Something that happened to a writer. Writers print their events to stdout, one per line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Event {
    Acknowledged(Rows),
    /// Another worker owns this partition, so a write was rejected or will be ignored.
    Refused {
        at: Duration,
        partition: u32,
    },
    Failed(String),
    /// The host or the store was slow enough that the writer may have lost its leases.
    Delayed {
        from: Duration,
        to: Duration,
    },
    Frozen {
        at: Duration,
    },
    Thawed {
        at: Duration,
    },
    Killed {
        at: Duration,
    },
}

impl Event {
    pub(crate) fn report(&self) {
        println!("{}", serde_json::to_string(self).unwrap_or_default());
    }
}

/// The events of a run, each paired with its writer's index.
#[derive(Debug)]
pub(crate) struct History {
    pub(crate) from: Duration,
    pub(crate) to: Duration,
    /// Whether the run was aborted because a partition had no worker for [`TIMEOUT`].
    pub(crate) has_stalled: bool,
    pub(crate) events: Vec<(usize, Event)>,
}

struct Supervisor<'a> {
    config: &'a Config,
    writers: Vec<Writer>,
    lines: UnboundedSender<(usize, Option<String>)>,
    events: Vec<(usize, Event)>,
    /// For each partition, the time at which its latest acknowledged batch was read.
    served: Vec<Duration>,
    last_fault: Duration,
    next_fault: Duration,
    frozen: Option<usize>,
    /// Whether any writer has been thawed yet. Until then, a `--chaos` run proves nothing.
    has_thawed: bool,
}

struct Writer {
    child: Child,
    pid: Pid,
    input: ChildStdin,
}

/// Runs the writers for `options.time`, and then until every partition has received one more batch.
/// All writers have exited by the time this returns.
pub(crate) async fn supervise(options: &Options, config: &Config) -> Result<History, Error> {
    let (lines, mut received) = unbounded_channel();
    let from = now();
    let mut this = Supervisor {
        config,
        writers: Vec::new(),
        lines,
        events: Vec::new(),
        served: vec![Duration::ZERO; config.partitions as usize],
        last_fault: from,
        next_fault: from + config.ttl,
        frozen: None,
        has_thawed: false,
    };
    for number in 0..options.writers {
        let writer = this.start(number).await?;
        this.writers.push(writer);
    }
    let end = from + options.time;
    let (mut to, mut running) = (None, options.writers);
    let mut has_stalled = false;
    while running > 0 {
        tokio::select! {
            Some((number, line)) = received.recv() => match line {
                Some(line) => this.record(number, serde_json::from_str(&line)?),
                None => {
                    let status = this.writers[number].child.wait().await?;
                    match (to, status.code()) {
                        (None, None) => this.writers[number] = this.start(number).await?,
                        (Some(_), None | Some(0)) => running -= 1,
                        _ => return Err(format!("writer {number} ended: {status}").into()),
                    }
                }
            },
            () = sleep(TICK) => {}
        }
        let needs_faults = options.chaos && (now() < end || !this.has_thawed);
        let is_done = !needs_faults && this.is_served_since(this.last_fault.max(end));
        match to {
            None if is_done || now() >= end + TIMEOUT => {
                to = Some(now());
                has_stalled = !is_done;
                for writer in &mut this.writers {
                    // The write fails if the writer was killed, which is fine.
                    let _ = writer.input.write_all(b"stop\n").await;
                }
            }
            None if needs_faults && this.is_served_since(this.last_fault) => {
                this.inject_fault().await?;
            }
            Some(to) if now() > to + TIMEOUT => return Err("a writer did not stop".into()),
            Some(_) => drop(this.thaw()),
            None => {}
        }
    }
    Ok(History { from, to: to.unwrap_or_else(now), has_stalled, events: this.events })
}

impl Supervisor<'_> {
    async fn start(&self, number: usize) -> Result<Writer, Error> {
        // Use a separate process group, so that ^C in a terminal reaches only the supervisor.
        let mut child = Command::new(std::env::current_exe()?)
            .arg(ARGUMENT)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        let mut input = child.stdin.take().ok_or("a writer has no input")?;
        let output = child.stdout.take().ok_or("a writer has no output")?;
        input.write_all(format!("{}\n", serde_json::to_string(self.config)?).as_bytes()).await?;
        let lines = self.lines.clone();
        tokio::spawn(async move {
            let mut output = BufReader::new(output).lines();
            while let Ok(Some(line)) = output.next_line().await {
                let _ = lines.send((number, Some(line)));
            }
            let _ = lines.send((number, None));
        });
        Ok(Writer { child, pid: pid.ok_or("a writer ended at once")?, input })
    }

    fn record(&mut self, writer: usize, event: Event) {
        match &event {
            Event::Acknowledged(rows) => {
                let served = &mut self.served[rows.partition as usize];
                *served = rows.read_at.max(*served);
            }
            Event::Frozen { at } => (self.last_fault, self.frozen) = (*at, Some(writer)),
            _ => {}
        }
        self.events.push((writer, event));
    }

    /// Whether each partition has an acknowledged batch that was read after `since`.
    fn is_served_since(&self, since: Duration) -> bool {
        self.served.iter().all(|served| *served > since)
    }

    /// Thaws the frozen writer if there is one, and otherwise freezes or kills a random writer.
    /// Does nothing until `next_fault`, which spaces these steps out.
    async fn inject_fault(&mut self) -> Result<(), Error> {
        if now() < self.next_fault {
            return Ok(());
        }
        self.next_fault = now() + self.config.ttl.mul_f64(0.2 + fastrand::f64() / 2.0);
        if self.thaw() {
            return Ok(());
        }
        let number = fastrand::usize(0..self.writers.len());
        let writer = &mut self.writers[number];
        // A busy host may only have time for one fault, so start with the one that exercises the
        // fence.
        let fault = if self.has_thawed { fastrand::u8(0..4) } else { 2 };
        match fault {
            0 => {
                kill_process(writer.pid, Signal::KILL)?;
                self.last_fault = now();
                self.events.push((number, Event::Killed { at: now() }));
            }
            1 => {
                kill_process(writer.pid, Signal::STOP)?;
                self.record(number, Event::Frozen { at: now() });
            }
            _ => {
                // Tell the writer to freeze itself just before its next write.
                writer.input.write_all(b"freeze\n").await?;
                self.last_fault = Duration::MAX;
            }
        }
        Ok(())
    }

    fn thaw(&mut self) -> bool {
        let Some(writer) = self.frozen.take() else { return false };
        self.has_thawed = true;
        self.last_fault = now();
        self.events.push((writer, Event::Thawed { at: now() }));
        kill_process(self.writers[writer].pid, Signal::CONT).is_ok()
    }
}
