//! Runs one seed twice, and shows that the same seed gives the same run.

use biplane_simulator::{Profile, Verdict, run};

fn main() -> Result<(), String> {
    let settings = ["replicas=3".to_owned()];
    let first = run(7, Profile::Lite, &settings, false)?;
    let second = run(7, Profile::Lite, &settings, false)?;
    println!(
        "{:?}: {} steps, {} faults, {} ops committed, trace {:016x}",
        first.verdict,
        first.steps,
        first.struck.len(),
        first.counters.get("ops committed"),
        first.trace
    );
    assert_eq!(first.verdict, Verdict::Passed);
    assert_eq!(first.trace, second.trace);
    Ok(())
}

#[test]
fn runs() {
    main().expect("the example works");
}
