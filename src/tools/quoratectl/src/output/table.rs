//! The form `table`, with etcdctl's frame: headings are centred, and cells are aligned to the right.

use std::fmt;

/// A table.
pub struct Table {
    /// The headings, in capital letters.
    pub headings: &'static [&'static str],
    /// The cells.
    pub rows: Vec<Vec<String>>,
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = |column: usize, heading: &str| {
            let cells = self.rows.iter().map(|row| row[column].chars().count());
            cells.chain([heading.chars().count()]).max().unwrap_or_default()
        };
        let widths: Vec<usize> = self.headings.iter().enumerate().map(|(at, heading)| width(at, heading)).collect();
        let border = |[left, middle, right]: [&str; 3]| {
            let lines: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
            format!("{left}{}{right}", lines.join(middle))
        };
        let line = |cells: Vec<String>| format!("│ {} │", cells.join(" │ "));
        let headings = self.headings.iter().zip(&widths).map(|(heading, width)| format!("{heading:^width$}"));
        writeln!(f, "{}\n{}", border(["┌", "┬", "┐"]), line(headings.collect()))?;
        writeln!(f, "{}", border(["├", "┼", "┤"]))?;
        for row in &self.rows {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}"));
            writeln!(f, "{}", line(cells.collect()))?;
        }
        writeln!(f, "{}", border(["└", "┴", "┘"]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headings_are_centred_and_cells_stand_at_the_right() {
        let rows = vec![vec!["8e9e".into(), "started".into()], vec!["1".into(), "x".into()]];
        let expected = "\
┌──────┬─────────┐
│  ID  │ STATUS  │
├──────┼─────────┤
│ 8e9e │ started │
│    1 │       x │
└──────┴─────────┘
";
        assert_eq!(Table { headings: &["ID", "STATUS"], rows }.to_string(), expected);
    }
}
