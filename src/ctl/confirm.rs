//! Confirms a destructive command: prompts on a terminal, and requires `--yes` otherwise.

use std::io::{self, BufRead, IsTerminal, Write};

use super::exit::CtlError;

/// Returns once the operator has agreed to `question`.
pub fn confirm(yes: bool, question: &str) -> Result<(), CtlError> {
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(CtlError::NotConfirmed(format!("{question} Repeat the command with --yes to confirm.")));
    }
    prompt_user(&mut io::stdin().lock(), &mut io::stderr().lock(), question)
}

fn prompt_user(input: &mut dyn BufRead, prompt: &mut dyn Write, question: &str) -> Result<(), CtlError> {
    let prompt_error = |error: io::Error| CtlError::NotConfirmed(format!("cannot prompt: {error}"));
    write!(prompt, "{question} [yes/no] ").and_then(|()| prompt.flush()).map_err(prompt_error)?;
    let mut answer = String::new();
    input.read_line(&mut answer).map_err(prompt_error)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CtlError::NotConfirmed("nothing was changed".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confirm_with_input(text: &str) -> Result<(), CtlError> {
        let mut prompt = Vec::new();
        let outcome = prompt_user(&mut text.as_bytes(), &mut prompt, "Really?");
        assert_eq!(prompt, b"Really? [yes/no] ");
        outcome
    }

    #[test]
    fn only_a_clear_yes_agrees() {
        assert!(confirm_with_input("yes\n").is_ok());
        assert!(confirm_with_input(" Y \n").is_ok());
        for other in ["no\n", "\n", "", "yess\n", "sure\n"] {
            assert_eq!(confirm_with_input(other).unwrap_err().exit_code(), 5, "{other:?}");
        }
    }

    #[test]
    fn yes_skips_the_prompt() {
        assert!(confirm(true, "Really?").is_ok());
    }
}
