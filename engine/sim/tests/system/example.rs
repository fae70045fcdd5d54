fn main() {
    let options = sim::Options { until: 500 * sim::NANOS_PER_MS, ..sim::Options::default() };
    let report = sim::run(1, options);
    assert_eq!(report.failure, None);
    assert_eq!(report.hash, sim::run_elsewhere(1, options).hash);
}
