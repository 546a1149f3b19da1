//! Formats the results as Markdown, with a row per workload and a column per system.

use super::measure::Samples;
use super::memory::Footprint;
use super::workload::Workload;
use std::collections::BTreeMap;
use std::time::Duration;

/// All measurements of one system.
pub struct Column {
    name: String,
    /// Each workload's samples, in round order.
    turns: BTreeMap<Workload, Vec<Samples>>,
    pub failovers: Vec<Duration>,
    pub footprints: Vec<Footprint>,
}

pub struct Table<'a> {
    pub workloads: &'a [Workload],
    pub columns: Vec<Column>,
    /// The column that the others are divided by.
    pub baseline: usize,
}

/// One figure for each round, in each column. A system that cannot run the workload has none.
struct Row {
    label: String,
    decimals: usize,
    columns: Vec<Vec<f64>>,
}

impl Column {
    pub fn new(name: &str) -> Column {
        Column {
            name: name.to_owned(),
            turns: BTreeMap::new(),
            failovers: Vec::new(),
            footprints: Vec::new(),
        }
    }

    fn turns(&self, workload: Workload) -> &[Samples] {
        self.turns.get(&workload).map_or(&[], Vec::as_slice)
    }

    pub fn add(&mut self, workload: Workload, turn: Samples) {
        self.turns.entry(workload).or_default().push(turn);
    }
}

impl Table<'_> {
    pub fn markdown(&self) -> String {
        let mut rows: Vec<Row> =
            self.workloads.iter().map(|workload| self.main_row(*workload)).collect();
        if self.workloads.contains(&Workload::Write1) {
            rows.push(self.row(Workload::Write1, "p99, ms", 2, |turn| turn.percentile_millis(99)));
        }
        let millis = |it: &Column| it.failovers.iter().map(|it| it.as_secs_f64() * 1e3).collect();
        let columns: Vec<Vec<f64>> = self.columns.iter().map(millis).collect();
        if !columns[0].is_empty() {
            let label = "leader killed, to the next write: ms".to_owned();
            rows.push(Row { label, decimals: 0, columns });
        }
        for index in 0..self.columns[0].footprints.len() {
            rows.push(self.memory_row(index));
        }
        let ratios: Vec<Row> = rows.iter().map(|row| row.divided_by(self.baseline)).collect();
        let cpu = |workload: &Workload| self.row(*workload, "us", 1, Samples::cpu_micros);
        let cpu: Vec<Row> = self.workloads.iter().map(cpu).chain(self.bash_row()).collect();
        let generator = |it: &Workload| self.row(*it, "% of a core", 0, Samples::generator_percent);
        let generator = Vec::from_iter(self.workloads.iter().map(generator));

        let baseline = &self.columns[self.baseline].name;
        self.section("Median of the rounds (lowest to highest):", &rows)
            + &self.section(&format!("Divided by {baseline} in the same round:"), &ratios)
            + &self.section("CPU time of all servers per operation:", &cpu)
            + &self.section("CPU time of the load generator:", &generator)
    }

    /// Returns the CPU time for bash divided by that for the plain calls, if both were measured.
    fn bash_row(&self) -> Option<Row> {
        let ratios = |column: &Column| -> Vec<f64> {
            let rounds = column.turns(Workload::Bash).iter().zip(column.turns(Workload::Plain));
            rounds.map(|(bash, plain)| bash.cpu_micros() / plain.cpu_micros()).collect()
        };
        let columns = Vec::from_iter(self.columns.iter().map(ratios));

        let label = "bash divided by plain".to_owned();
        (!columns[0].is_empty()).then_some(Row { label, decimals: 2, columns })
    }

    fn main_row(&self, workload: Workload) -> Row {
        match workload.is_latency() {
            true => self.row(workload, "p50, ms", 3, Samples::median_millis),
            false => self.row(workload, "per second", 0, Samples::per_second),
        }
    }

    fn row(
        &self,
        workload: Workload,
        unit: &str,
        decimals: usize,
        figure: fn(&Samples) -> f64,
    ) -> Row {
        let columns =
            self.columns.iter().map(|column| column.turns(workload).iter().map(figure).collect());
        Row { label: format!("{}: {unit}", workload.label()), decimals, columns: columns.collect() }
    }

    /// Returns a row with one figure for each server, in place of each round.
    fn memory_row(&self, index: usize) -> Row {
        let label = format!("{}: MiB per server", self.columns[0].footprints[index].load.label());
        let footprints = self.columns.iter().map(|column| column.footprints.get(index));
        let columns = footprints.map(|it| it.map(|it| it.resident.clone()).unwrap_or_default());
        Row { label, decimals: 0, columns: columns.collect() }
    }

    fn section(&self, title: &str, rows: &[Row]) -> String {
        let names: Vec<&str> = self.columns.iter().map(|column| &*column.name).collect();
        let rows: String = rows.iter().map(Row::markdown).collect();
        format!(
            "\n{title}\n\n| | {} |\n|---|{}\n{rows}",
            names.join(" | "),
            "---|".repeat(names.len())
        )
    }
}

impl Row {
    fn divided_by(&self, baseline: usize) -> Row {
        let divide = |rounds: &Vec<f64>| {
            rounds.iter().zip(&self.columns[baseline]).map(|(own, base)| own / base).collect()
        };
        let columns = self.columns.iter().map(divide).collect();
        Row { label: self.label.clone(), decimals: 2, columns }
    }

    fn markdown(&self) -> String {
        let cell = |rounds: &Vec<f64>| {
            let (mut sorted, decimals) = (rounds.clone(), self.decimals);
            sorted.sort_by(f64::total_cmp);
            let Some(last) = sorted.len().checked_sub(1) else { return String::new() };
            let median = f64::midpoint(sorted[last / 2], sorted[last.div_ceil(2)]);
            format!("{median:.decimals$} ({:.decimals$} to {:.decimals$})", sorted[0], sorted[last])
        };
        let cells: Vec<String> = self.columns.iter().map(cell).collect();
        format!("| {} | {} |\n", self.label, cells.join(" | "))
    }
}
