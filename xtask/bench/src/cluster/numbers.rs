//! Statistics over the results of several runs.

/// Returns the median, or zero if there are no figures.
pub(super) fn median(figures: impl IntoIterator<Item = f64>) -> f64 {
    let [_, median, _] = quartiles(figures);
    median
}

/// Returns the first quartile, the median and the third quartile.
pub(super) fn quartiles(figures: impl IntoIterator<Item = f64>) -> [f64; 3] {
    let mut figures: Vec<f64> = figures.into_iter().collect();
    figures.sort_unstable_by(f64::total_cmp);
    [1, 2, 3].map(|quarter| figures.get(figures.len() * quarter / 4).copied().unwrap_or_default())
}

#[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
pub(super) fn to_f64(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_the_rounds_is_below_the_first_quartile_and_above_the_last() {
        let rounds = (1..=20_u32).rev().map(f64::from);
        assert_eq!(quartiles(rounds).map(|it| it.to_string()), ["6", "11", "16"]);
        assert_eq!(quartiles([7.5]).map(|it| it.to_string()), ["7.5"; 3]);
    }
}
