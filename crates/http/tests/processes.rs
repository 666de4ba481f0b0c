//! Hosts as real processes, and `almadiactl`. Each process is this test program, which runs the
//! wallet in one of two versions.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::process::{self, Stdio};
use std::time::{Duration, Instant, SystemTime};
use std::{env, fs};

use almadia_host::{Context, EffectId, Effects, Placeable, Placement, Served, Service, Work};
use almadia_http::{Api, Client, Settings};
use almadia_processes::{Process, example};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tempfile::TempDir;

use crate::single::{at_home, free_address};
use crate::wallet::{Answer, Command, Question, Reply, Transfer, Wallet, deliver};

const SETTINGS: &str = "WALLET_SETTINGS";
const IS_NEW: &str = "WALLET_IS_NEW";

/// The wallet after an upgrade.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct NewWallet(Wallet);

impl Service for NewWallet {
    type Command = Command;
    type Reply = Reply;

    const VERSION: u32 = 2;

    fn apply(&mut self, command: Command, context: &Context) -> Reply {
        if matches!(command, Command::Deposit(0)) && context.version >= 2 {
            return Reply::Refused("version 2".to_owned());
        }
        self.0.apply(command, context)
    }

    fn needs_version(_: &Command) -> u32 {
        1
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        self.0.next_timer()
    }
}

impl Effects for NewWallet {
    type Effect = Transfer;

    fn pending_effects(&self) -> impl Iterator<Item = (&EffectId, &Transfer)> {
        self.0.pending_effects()
    }
}

impl Placeable for NewWallet {
    type Question = Question;
    type Answer = Answer;

    fn answer(&self, question: Question) -> Answer {
        self.0.answer(question)
    }
}

type Delivered = Result<Command, Box<dyn Error + Send + Sync>>;

async fn deliver_new(placement: Placement, work: Work<Transfer>) -> Delivered {
    let receiver = placement
        .group::<Served<NewWallet>>(&work.effect.to)
        .await?;
    receiver
        .call(Command::Receive(work.id, work.effect.amount))
        .await?;
    Ok(Command::Delivered(work.id))
}

async fn run<S, F>(settings: Settings, deliver: fn(Placement, Work<Transfer>) -> F)
where
    S: Default
        + Effects<Command = Command, Effect = Transfer>
        + Placeable<Question = Question, Answer = Answer>,
    F: Future<Output = Delivered>,
{
    let host = settings.open((), |it| it.kind("wallet", |_| Served::new(S::default())));
    let host = host.unwrap();
    let placement = host.placement();
    let runner = placement
        .effects::<Served<S>>("wallet")
        .max_pause(Duration::from_secs(1));
    let api = Api::new(&host)
        .kind_with::<S>("wallet", Command::is_public)
        .admin();
    let (ran, served) = tokio::join!(
        runner.run(|work| deliver(placement.clone(), work)),
        api.serve(settings.http)
    );
    assert_eq!((ran, served), (Ok(()), Ok(())));
}

#[tokio::test]
#[ignore = "the other tests run it as the process of a host"]
async fn host() {
    let Some(path) = env::var_os(SETTINGS) else {
        return;
    };
    // The input ends with the test, even if that is killed.
    std::thread::spawn(|| process::exit(std::io::stdin().lines().count() as i32));
    match env::var_os(IS_NEW) {
        Some(_) => run::<NewWallet, _>(Settings::read(path).unwrap(), deliver_new).await,
        None => run::<Wallet, _>(Settings::read(path).unwrap(), deliver).await,
    }
}

struct Machine {
    peers: String,
    url: String,
    process: Option<Process>,
}

/// Hosts with one letter as their names. The first three form the cluster, and the others join it.
pub(crate) struct Cluster {
    machines: BTreeMap<char, Machine>,
    folder: TempDir,
}

impl Cluster {
    /// Starts the first three hosts.
    pub(crate) fn new(names: &str) -> Self {
        let hosts = names.chars().map(|it| (it, free_address()));
        Self::open(TempDir::new().unwrap(), hosts)
    }

    /// Like `new`, with the address of each host for its peers. The folder can contain their
    /// directories.
    pub(crate) fn open(folder: TempDir, hosts: impl Iterator<Item = (char, String)>) -> Self {
        let machine = |(name, peers)| {
            let url = format!("http://{}", free_address());
            (
                name,
                Machine {
                    peers,
                    url,
                    process: None,
                },
            )
        };
        let mut cluster = Self {
            folder,
            machines: hosts.map(machine).collect(),
        };
        let names = String::from_iter(cluster.machines.keys().take(3));
        names.chars().for_each(|it| cluster.start(it, false));
        cluster.wait_for_each(&names, "ready");
        cluster
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn urls(&self, names: &str) -> Vec<String> {
        names
            .chars()
            .map(|it| self.machines[&it].url.clone())
            .collect()
    }

    pub(crate) fn client(&self) -> Client {
        let builder = Client::builder(self.machines.values().map(|it| &it.url));
        builder.timeout(Duration::from_secs(120)).build().unwrap()
    }

    pub(crate) fn start(&mut self, name: char, is_new: bool) {
        let founders = Vec::from_iter(self.machines.values().take(3).map(|it| &it.peers));
        let Machine { peers, url, .. } = &self.machines[&name];
        let (directory, path) = (
            self.path(&name.to_string()),
            self.path(&format!("{name}.toml")),
        );
        let text = format!(
            "[host]\nname = '{name}'\ndirectory = {directory:?}\nlisten = '{peers}'\ncluster = {founders:?}\njoin = {}\n\
             election_timeout = '500ms'\nmin_free_bytes = 0\nmax_log_bytes = '16MiB'\n[http]\nlisten = '{}'\nlimits.timeout = '5s'",
            !founders.contains(&peers),
            url.trim_start_matches("http://"),
        );
        fs::write(path, text).unwrap();
        self.start_with_its_file(name, is_new);
    }

    pub(crate) fn start_with_its_file(&mut self, name: char, is_new: bool) {
        let path = self.path(&format!("{name}.toml"));
        let mut command = at_home(env::current_exe().unwrap());
        command
            .args(["processes::host", "--exact", "--ignored", "--nocapture"])
            .env(SETTINGS, path);
        command
            .envs(is_new.then_some((IS_NEW, "1")))
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        self.machines.get_mut(&name).unwrap().process = Some(Process::start(&mut command).unwrap());
    }

    /// Returns the command that runs the example itself with the settings of a host.
    pub(crate) fn example(&self, name: char, arguments: &str) -> process::Command {
        let mut command = at_home(example("wallet"));
        command
            .arg(format!("{name}.toml"))
            .args(arguments.split_whitespace());
        command.current_dir(self.folder.path());
        command
    }

    pub(crate) fn start_example(&mut self, name: char, arguments: &str) {
        let process = Process::start(&mut self.example(name, arguments)).unwrap();
        self.machines.get_mut(&name).unwrap().process = Some(process);
    }

    pub(crate) fn kill(&mut self, name: char) {
        self.machines.get_mut(&name).unwrap().process = None;
    }

    /// Waits until a host has ended by itself.
    pub(crate) fn wait_for_end(&mut self, name: char) {
        let mut process = self
            .machines
            .get_mut(&name)
            .unwrap()
            .process
            .take()
            .unwrap();
        let _input = process.stdin.take();
        assert!(process.wait().unwrap().success());
    }

    /// Runs `almadiactl` against these hosts. Returns its exit code, its output, and its messages.
    pub(crate) fn try_ctl(&self, names: &str, line: &str) -> (i32, String, String) {
        let mut command = at_home(env!("CARGO_BIN_EXE_almadiactl"));
        command
            .args(line.split(' '))
            .env("ALMADIA_URL", self.urls(names).join(","));
        let output = command.current_dir(self.folder.path()).output().unwrap();
        let [out, messages] =
            [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
        (output.status.code().unwrap(), out, messages)
    }

    pub(crate) fn ctl(&self, names: &str, line: &str) -> String {
        let (code, out, messages) = self.try_ctl(names, line);
        assert_eq!(code, 0, "{line}: {out}{messages}");
        out
    }

    pub(crate) fn json(&self, names: &str, line: &str) -> Value {
        serde_json::from_str(&self.ctl(names, &format!("{line} --json"))).unwrap()
    }

    /// Repeats a command until it succeeds, and its output contains a text.
    pub(crate) fn wait_for_text(&self, names: &str, line: &str, text: &str) {
        let start = Instant::now();
        loop {
            match self.try_ctl(names, line) {
                (0, out, _) if out.contains(text) => return,
                last => assert!(
                    start.elapsed() < Duration::from_secs(120),
                    "{line}: {last:?}"
                ),
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    pub(crate) fn wait_for(&self, names: &str, line: &str) {
        self.wait_for_text(names, line, "");
    }

    /// Like `wait_for`, on each of the hosts. The tool asks only one host of a list.
    pub(crate) fn wait_for_each(&self, names: &str, line: &str) {
        for name in names.chars() {
            self.wait_for(&name.to_string(), line);
        }
    }
}
