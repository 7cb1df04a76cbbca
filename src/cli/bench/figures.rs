//! The figures of the bench: printed as they come, recorded as a line of JSON, and of several sizes as a table and a drawing.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::num::NonZeroU16;
use std::path::Path;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use crate::arguments::bench::ReportFlags;
use crate::failure::Failure;
use shoal_model::CollectTree as _;

/// What is measured, in the order of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Figure {
    WorkersReady,
    JoinCost,
    PodsReady,
    PodsCost,
    PodCost,
    NetPodCost,
    Reads,
    ClientDelay,
    Worker,
    Replicas,
    Traffic,
    Service,
    OneMore,
    OwnProcess,
    Growth,
    Declared,
    Suspected,
    Detection,
}

/// The lines of the drawing: which value of which figure, its name and its colour.
const DRAWN: [(Figure, usize, &str, &str); 7] = [
    (Figure::WorkersReady, 0, "workers Ready", "#d9730d"),
    (Figure::PodsReady, 0, "pods ready", "#b2182b"),
    (Figure::NetPodCost, 0, "CPU per pod start", "#008b8b"),
    (Figure::Service, 1, "Service, p99", "#1b7837"),
    (Figure::Replicas, 1, "idle CPU, replicas", "#762a83"),
    (Figure::Worker, 1, "idle CPU, a worker", "#555"),
    (Figure::Traffic, 0, "bytes sent per node", "#2166ac"),
];
/// Its plot: left, right, top and bottom.
const PLOT: [f64; 4] = [60.0, 460.0, 20.0, 270.0];

impl Figure {
    /// Its name, and its values' text with `#` for each.
    fn text(self) -> (&'static str, &'static str) {
        match self {
            Self::WorkersReady => ("all workers Ready", "# s"),
            Self::JoinCost => ("CPU time for the joins", "workers # s, replicas # s"),
            Self::PodsReady => ("all pods ready", "# s"),
            Self::PodsCost => ("CPU time for the pods", "workers # s, replicas # s"),
            Self::PodCost => ("CPU time per pod start", "# ms: workers #, replicas #"),
            Self::NetPodCost => ("the same without idle load", "# ms: workers #, replicas #"),
            Self::Reads => ("concurrent reads", "p50 #, p99 # ms"),
            Self::ClientDelay => ("of that, the client's delay", "p50 #, p99 # ms"),
            Self::Worker => ("idle, one worker", "# MB, # % of a core"),
            Self::Replicas => ("idle, all replicas", "# MB, # % of a core"),
            Self::Traffic => ("idle, sent per node", "# bytes/s in # packets/s"),
            Self::Service => ("a new Service at a worker", "p50 #, p99 # ms"),
            Self::OneMore => ("one more worker Ready", "# s"),
            Self::OwnProcess => ("idle, worker process", "# MB, # MB anonymous, # % of a core"),
            Self::Growth => ("its memory growth", "# bytes per endpoint, # per pod under a policy"),
            Self::Declared => ("live nodes declared dead", "#"),
            Self::Suspected => ("live nodes suspected", "#"),
            Self::Detection => ("a killed worker declared dead", "# s"),
        }
    }

    fn show(self, values: &[f64]) -> String {
        values.iter().fold(self.text().1.to_owned(), |text, value| {
            let places = [100.0, 10.0, 1.0].iter().filter(|below| value < below && value.fract() != 0.0).count();
            text.replacen('#', &format!("{value:.places$}"), 1)
        })
    }
}

/// Those of one run.
#[derive(Debug, Serialize, Deserialize)]
pub struct Figures {
    workers: u16,
    pods: u32,
    /// `None` if all nodes shared all CPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replica_cpus: Option<NonZeroU16>,
    #[serde(default)]
    pub failed: bool,
    values: BTreeMap<Figure, Vec<f64>>,
}

impl Figures {
    pub fn new(workers: u16, pods: u32, replica_cpus: u16) -> Self {
        Self { workers, pods, replica_cpus: NonZeroU16::new(replica_cpus), failed: false, values: BTreeMap::new() }
    }

    /// Prints one, and keeps it.
    pub fn note(&mut self, figure: Figure, values: &[f64]) {
        println!("{:<29} {}", figure.text().0, figure.show(values));
        self.values.insert(figure, values.to_vec());
    }

    pub fn has(&self, figure: Figure) -> bool {
        self.values.contains_key(&figure)
    }

    pub fn append_to(&self, mut file: &File) -> Result<(), Failure> {
        Ok(writeln!(file, "{}", serde_json::to_string(self)?)?)
    }

    fn value(&self, figure: Figure, nth: usize) -> Option<f64> {
        self.values.get(&figure)?.get(nth).copied().filter(|value| *value > 0.0)
    }
}

/// Opens the file to which runs are appended.
pub fn open_record(path: &Path) -> Result<File, Failure> {
    let opened = File::options().create(true).append(true).open(path);
    opened.map_err(|error| Failure::from(error).context(&format!("failed to open {}", path.display())))
}

/// `shoal bench report`.
pub fn report(flags: &ReportFlags) -> Result<ExitCode, Failure> {
    let load = || read(&std::fs::read_to_string(&flags.record)?);
    let runs = load().map_err(|failure| failure.context(&format!("failed to read {}", flags.record.display())))?;
    if flags.output.is_json() {
        std::println!("{:#}", serde_json::json!({ "items": runs }));
    } else {
        print!("{}", table(&runs));
    }
    if let Some(file) = &flags.svg {
        std::fs::write(file, drawing(&runs))
            .map_err(|error| Failure::from(error).context(&format!("failed to write {}", file.display())))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The last run of each number of reserved CPUs and size, the smallest first. A failed run does not replace a complete one.
fn read(lines: &str) -> Result<Vec<Figures>, Failure> {
    let mut runs = BTreeMap::<(Option<NonZeroU16>, u16, u32), Figures>::new();
    for (index, line) in lines.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let run: Figures = serde_json::from_str(line)
            .map_err(|_| Failure::new(format!("line {} is not a record of `shoal bench scale`", index + 1)))?;
        let size = (run.replica_cpus, run.workers, run.pods);
        if !run.failed || runs.get(&size).is_none_or(|earlier| earlier.failed) {
            runs.insert(size, run);
        }
    }
    if runs.is_empty() {
        return Err(Failure::new("the file has no runs"));
    }
    Ok(runs.into_values().collect())
}

/// In Markdown.
fn table(runs: &[Figures]) -> String {
    let row = |name: &str, cell: &dyn Fn(&Figures) -> String| {
        format!("| {name} | {} |\n", runs.iter().map(cell).collect::<Vec<_>>().join(" | "))
    };
    let title = |run: &Figures| format!("{}, {}{}", run.workers, run.pods, if run.failed { " (failed)" } else { "" });
    let head = [row("workers, pods", &title), row("---", &|_| "---".into())];
    let measured: std::collections::BTreeSet<Figure> =
        runs.iter().flat_map(|run| run.values.keys().copied()).collect_tree();
    let rows = measured.into_iter().map(|figure| {
        row(figure.text().0, &|run| run.values.get(&figure).map_or("not reached".into(), |values| figure.show(values)))
    });
    let cpus = |run: &Figures| run.replica_cpus.map_or("shared".into(), |count| count.to_string());
    let cpus = runs.iter().any(|run| run.replica_cpus.is_some()).then(|| row("CPUs of the replicas", &cpus));
    head.into_iter().chain(cpus).chain(rows).collect()
}

/// Each figure as a multiple of that of the smallest run; both axes are logarithmic.
/// Only the runs with the fewest reserved CPUs are drawn.
fn drawing(runs: &[Figures]) -> String {
    let runs = runs.chunk_by(|one, next| one.replica_cpus == next.replica_cpus).next().unwrap_or_default();
    let [left, right, top, bottom] = PLOT;
    let lines = DRAWN.map(|(figure, nth, ..)| {
        let first = runs.first().and_then(|run| run.value(figure, nth));
        let points = runs.iter().filter_map(|run| Some((run.workers, (run.value(figure, nth)? / first?).log2())));
        points.collect::<Vec<_>>()
    });
    let doublings = || lines.iter().flatten().map(|(_, doublings)| *doublings);
    let (low, high) = (doublings().fold(0.0, f64::min).floor(), doublings().fold(1.0, f64::max).ceil());
    let size = |run: Option<&Figures>| f64::from(run.map_or(1, |run| run.workers));
    let (least, span) = (size(runs.first()), (size(runs.last()) / size(runs.first())).ln().max(f64::EPSILON));
    let x = |workers: u16| left + (right - left) * (f64::from(workers) / least).ln() / span;
    let y = |doublings: f64| bottom - (bottom - top) * (doublings - low) / (high - low);
    let mut parts = vec![
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 640 320" font-family="sans-serif" font-size="13">"#
            .into(),
        r##"<rect width="640" height="320" fill="#fff"/>"##.into(),
        format!(r#"<text x="{left}" y="312">workers</text>"#),
    ];
    for step in std::iter::successors(Some(low), |step| Some(step + 1.0)).take_while(|step| *step <= high) {
        let (at, times) = (y(step), step.exp2());
        parts.push(format!(r##"<path d="M{left} {at:.0}H{right}" stroke="#ddd"/>"##));
        parts.push(format!(r#"<text x="52" y="{:.0}" text-anchor="end">{times} x</text>"#, at + 4.0));
    }
    let sizes = runs.iter().map(|run| run.workers);
    parts.extend(sizes.map(|size| format!(r#"<text x="{:.0}" y="292" text-anchor="middle">{size}</text>"#, x(size))));
    for ((points, (.., name, colour)), row) in lines.iter().zip(DRAWN).zip(1..) {
        let points: Vec<String> =
            points.iter().map(|(size, grown)| format!("{:.0},{:.0}", x(*size), y(*grown))).collect();
        let points = points.join(" ");
        parts.push(format!(r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>"#));
        parts.push(format!(r#"<text x="490" y="{}" fill="{colour}">{name}</text>"#, 20 + 22 * row));
    }
    parts.join("\n") + "\n</svg>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_run_of_each_size_is_a_column_and_a_point() {
        let runs = read(concat!(
            r#"{"workers":400,"pods":0,"values":{"WorkersReady":[9]}}"#,
            "\n",
            r#"{"workers":100,"pods":7,"values":{"WorkersReady":[1.5],"Service":[12.34,250.4]}}"#,
            "\n",
            r#"{"workers":400,"pods":0,"values":{"WorkersReady":[6]}}"#,
        ));
        let runs = runs.unwrap();
        assert_eq!(
            table(&runs),
            "| workers, pods | 100, 7 | 400, 0 |\n| --- | --- | --- |\n| all workers Ready | 1.50 s | 6 s |\n\
             | a new Service at a worker | p50 12.3, p99 250 ms | not reached |\n"
        );
        assert!(drawing(&runs).contains(r#"<polyline points="60,270 460,20""#), "four times as long is the top");
    }

    #[test]
    fn runs_with_reserved_cpus_have_their_own_columns() {
        let [reserved, shared] = [1, 0].map(|cpus| serde_json::to_string(&Figures::new(3, 9, cpus)).unwrap());
        assert_eq!(shared, r#"{"workers":3,"pods":9,"failed":false,"values":{}}"#);
        let runs = read(&format!("{reserved}\n{shared}")).unwrap();
        assert!(table(&runs).ends_with("| CPUs of the replicas | shared | 1 |\n"));
        assert_eq!(drawing(&runs), drawing(&runs[..1]));
    }

    #[test]
    fn failed_runs_are_marked_and_bad_lines_are_named() {
        let run = |pods: u32, failed: bool| format!(r#"{{"workers":3,"pods":{pods},"failed":{failed},"values":{{}}}}"#);
        let lines = [run(1, false), String::new(), run(1, true), run(2, true)].join("\r\n");
        assert!(table(&read(&lines).unwrap()).starts_with("| workers, pods | 3, 1 | 3, 2 (failed) |\n"));
        assert!(format!("{:?}", read(&format!("{lines}\n{{")).unwrap_err()).contains("line 5 "));
        assert!(read("\n").is_err());
    }
}
