//! Writes the seed corpus. `seeds DIRECTORY` creates a subdirectory for each fuzz target and prints
//! the target's name.

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    let Some(dir) = std::env::args().nth(1) else {
        eprintln!("usage: seeds DIRECTORY");
        return ExitCode::FAILURE;
    };
    match write(Path::new(&dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{dir}: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write(dir: &Path) -> std::io::Result<()> {
    for &(name, _) in quoin_fuzz::TARGETS {
        println!("{name}");
        let dir = dir.join(name);
        std::fs::create_dir_all(&dir)?;
        for (number, seed) in quoin_fuzz::seeds::of(name).iter().enumerate() {
            std::fs::write(dir.join(format!("seed-{number}")), seed)?;
        }
    }
    Ok(())
}
