//! `leaselock watch`: shows locks on the whole screen, and updates them.

use std::io::{self, IsTerminal};
use std::time::Duration;

use leaselock::Store;
use tokio::sync::{mpsc, watch};

use crate::args::{GlobalArgs, WatchArgs};
use crate::clock::{self, Moment};
use crate::display;
use crate::exit::{self, Failure};
use crate::signals::{SignalEvent, Signals};
use crate::stores;
use crate::watch::draw::{Context, View};
use crate::watch::keyboard::KeyPress;
use crate::watch::model::{Action, Effect, Model, Target};
use crate::watch::reader::Update;
use crate::watch::requests::{LastMinute, Requests};
use crate::watch::screen::Screen;

mod columns;
mod draw;
mod frame;
mod history_bar;
mod keyboard;
mod keys;
mod lease_bar;
mod model;
mod order;
mod read_schedule;
mod reader;
mod requests;
mod screen;
mod snapshot;

/// Ages and remaining times change without updates.
const TICK: Duration = Duration::from_secs(1);
const SHORTEST_ROUND: Duration = Duration::from_millis(500);

pub(crate) async fn watch(global: &GlobalArgs, args: &WatchArgs) -> Result<u8, Failure> {
    check(global, args)?;
    let requests = Requests::count();
    let store = stores::open(global).await?;
    let mut signals = Signals::listen()?;
    let keyboard = keyboard::listen()?;
    let (send, updates) = mpsc::channel(64);
    let (select, selected) = watch::channel(None);
    let prefix = args.prefix.clone();
    let reading =
        reader::read(store.clone(), prefix, args.every, requests.clone(), selected, send.clone());
    drop(tokio::spawn(reading));
    let place = match args.prefix.as_str() {
        "" => store.url().to_owned(),
        prefix => format!("{} below {prefix}", store.url()),
    };
    let mut session = Session {
        model: Model::default(),
        view: View::new(display::wants_colour()),
        place,
        last_minute: LastMinute::default(),
        requests,
        select,
        store,
        send,
    };
    // Dropping it restores the terminal, before `main` prints a failure.
    let mut screen = Screen::take()?;
    session.run(&mut screen, &mut signals, keyboard, updates).await
}

fn check(global: &GlobalArgs, args: &WatchArgs) -> Result<(), Failure> {
    let usage = |message: &str| Failure::new(exit::USAGE, message);
    if args.every < SHORTEST_ROUND {
        let (every, shortest) =
            (humantime::format_duration(args.every), humantime::format_duration(SHORTEST_ROUND));
        return Err(usage(&format!("--every {every} is too short: {shortest} is the minimum")));
    }
    if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return Err(usage("`watch` needs a terminal")
            .hint("`leaselock ls` works without one, and has --json for programs"));
    }
    let logs = std::env::var_os("LEASELOCK_LOG").is_some_and(|filter| !filter.is_empty());
    if (global.verbose > 0 || logs) && io::stderr().is_terminal() {
        return Err(usage("the log would overwrite the screen")
            .hint("redirect it: leaselock -v watch 2>watch.log"));
    }
    Ok(())
}

struct Session {
    model: Model,
    view: View,
    /// The store and the prefix.
    place: String,
    last_minute: LastMinute,
    requests: Requests,
    /// The selected lock, for the reader: it reads this lock in every round.
    select: watch::Sender<Option<String>>,
    store: Store,
    send: mpsc::Sender<Update>,
}

impl Session {
    async fn run(
        &mut self,
        screen: &mut Screen,
        signals: &mut Signals,
        mut keyboard: mpsc::Receiver<io::Result<KeyPress>>,
        mut updates: mpsc::Receiver<Update>,
    ) -> Result<u8, Failure> {
        loop {
            self.draw(screen)?;
            tokio::select! {
                biased;
                event = signals.next() => match event {
                    SignalEvent::Request(signal) => return Ok(exit::of_signal(signal)),
                    SignalEvent::Continued => screen.take_again()?,
                    SignalEvent::Resized => {}
                },
                () = screen.resized() => {}
                press = keyboard.recv() => match self.handle_key(press)? {
                    Some(Effect::Quit) => return Ok(0),
                    Some(Effect::Suspend) => screen.suspend()?,
                    Some(Effect::Break(target)) => self.break_lock(target),
                    None => {}
                },
                Some(first) = updates.recv() => {
                    self.apply(first)?;
                    // One frame shows all updates that have arrived.
                    while let Ok(next) = updates.try_recv() {
                        self.apply(next)?;
                    }
                }
                () = clock::sleep(TICK) => {}
            }
        }
    }

    fn draw(&mut self, screen: &mut Screen) -> Result<(), Failure> {
        let now = Moment::now();
        self.last_minute.record(now.boot, self.requests.total());
        let context = Context { place: self.place.clone(), now, requests: self.last_minute.text() };
        screen.draw(|frame| self.view.draw(frame, &self.model, &context))
    }

    fn apply(&mut self, update: Update) -> Result<(), Failure> {
        match update {
            Update::Listed { names, is_cut } => self.model.set_names(&names, is_cut),
            // An error of the first listing is permanent. A later one may pass.
            Update::ListFailed(failure) if !self.model.is_listed() => return Err(failure),
            Update::ListFailed(failure) => self.model.set_error(failure.message),
            Update::Lock(lock) => self.model.set_lock(*lock),
            Update::ReadFailed(text) => self.model.set_error(text),
            Update::Message(text) => self.model.set_message(text),
        }
        self.send_selected();
        Ok(())
    }

    fn handle_key(
        &mut self,
        press: Option<io::Result<KeyPress>>,
    ) -> Result<Option<Effect>, Failure> {
        let lost = |why: &str| Failure::new(exit::INTERNAL, format!("cannot read keys: {why}"));
        let press = match press {
            Some(Ok(press)) => press,
            Some(Err(error)) => return Err(lost(&error.to_string())),
            None => return Err(lost("the terminal is gone")),
        };
        let has_filter = !self.model.filter().is_empty();
        let action = keys::action(self.model.mode(), has_filter, press);
        // A yes counts only if the whole question is visible.
        let Some(action) = action.filter(|it| *it != Action::Yes || self.view.shows_question())
        else {
            return Ok(None);
        };
        let effect = self.model.apply(action);
        self.send_selected();
        Ok(effect)
    }

    fn break_lock(&mut self, target: Target) {
        self.model.set_message(format!("breaking {} …", target.name));
        let breaking = reader::break_lock(self.store.clone(), target, self.send.clone());
        drop(tokio::spawn(breaking));
    }

    fn send_selected(&self) {
        let selected = self.model.selected().map(|lock| lock.name.clone());
        self.select.send_if_modified(|present| {
            let is_new = *present != selected;
            *present = selected;
            is_new
        });
    }
}
