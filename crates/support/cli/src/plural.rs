//! Formats a number with its noun.

use std::fmt::Display;

/// Formats a number and a noun whose plural ends in `s`, such as `1 key` or `2 keys`.
pub fn counted(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    let ending = if number == "1" { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let texts = [0, 1, 2, 11].map(|number| counted(number, "key"));
        assert_eq!(texts, ["0 keys", "1 key", "2 keys", "11 keys"]);
    }
}
