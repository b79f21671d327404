//! Tests that the user sees what an item asks, although `each` otherwise holds back partial lines.

use super::*;

/// Starts `script` for the items `a` and `b`. `options` may include redirections.
fn start<'a>(sandbox: &'a Sandbox, options: &str, script: &str) -> Terminal<'a> {
    fs::write(sandbox.file("cmd"), script).unwrap();
    fs::write(sandbox.file("items"), "a\nb\n").unwrap();
    let terminal = Terminal::open(sandbox);
    terminal.run(&format!("leaselock each -q {options} job -- bash cmd < items"));
    terminal
}

fn answer(terminal: &Terminal<'_>, question: &str, text: &str) {
    terminal.wait_to_see(question);
    terminal.type_in(text);
    terminal.press("Enter");
}

#[test]
fn every_question_is_shown_before_its_answer() {
    // `read -s` gets the terminal before it asks.
    let script = r#"[ "$1" = a ] || exit 0
        read -p "Name? " name < /dev/tty; read -s -p "Word? " word < /dev/tty
        echo "$name $word" >> done"#;
    for options in ["-j2", "--tag", "-j2 --tag --keep-stderr", "-j2 > out"] {
        let sandbox = Sandbox::new();
        let terminal = start(&sandbox, options, script);

        answer(&terminal, "Name?", "ann");
        answer(&terminal, "Word?", "hidden");

        let screen = terminal.assert_as_before(0);
        assert_eq!(done(&sandbox), ["ann hidden"], "{options}");
        let tag = if options.contains("--tag") { "a       " } else { "" };
        assert!(screen.contains(&format!("{tag}Name? ann\n{tag}Word?")), "{screen}");
    }
}

#[test]
fn other_items_lines_stay_whole_beside_a_question() {
    let script = r#"if [ "$1" = a ]; then
            until [ -e begun ]; do sleep 0.1; done; read -p "Sure? " < /dev/tty
        else
            printf slow; touch begun; until [ -e go ]; do sleep 0.1; done; echo " line"
        fi"#;
    let sandbox = Sandbox::new();
    let terminal = start(&sandbox, "-j2", script);

    assert!(!terminal.wait_to_see("Sure?").contains("slow"));
    fs::write(sandbox.file("go"), "").unwrap();
    answer(&terminal, "Sure?\nslow line\n", "y");

    terminal.assert_as_before(0);
}

#[test]
fn redirected_data_of_an_asking_item_stays_whole() {
    let script = r#"if [ "$1" = a ]; then
            printf first; read -p "Sure? " < /dev/tty; echo " half"
        else
            until [ -e go ]; do sleep 0.1; done; echo other
        fi"#;
    let sandbox = Sandbox::new();
    let terminal = start(&sandbox, "-j2 > out", script);

    terminal.wait_to_see("Sure?");
    fs::write(sandbox.file("go"), "").unwrap();
    assert_eq!(line_of(&sandbox.file("out")), "other");
    answer(&terminal, "Sure?", "y");

    terminal.assert_as_before(0);
    assert_eq!(fs::read_to_string(sandbox.file("out")).unwrap(), "other\nfirst half\n");
}
