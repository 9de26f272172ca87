//! `quorate-fuzz`: runs fuzz targets on inputs from a seed or from a file.

fn main() -> anyhow::Result<()> {
    quorate_fuzz::run_command_line()
}
