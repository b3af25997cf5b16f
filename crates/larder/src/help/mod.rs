// SPDX-License-Identifier: Apache-2.0
//! Turns the command-line definition into `--help`, man pages and the command reference.
//!
//! The first paragraph of a command's doc comment is its summary in `larder --help`; `catalog`
//! adds groups and examples. Nothing here changes which command lines are accepted.

mod catalog;
mod reference;
#[cfg(test)]
mod tests;

use clap::{Arg, ArgAction, Command, builder::styling::Style};
use larder_server::exit::Exit;

use catalog::{Example, GROUPS, PATH_FORMS};
pub(crate) use reference::reference;

const GLOBAL_OPTIONS: &str = "Global options";
/// clap's style of section headings. clap removes it if the output is not a colour terminal.
const HEADING: Style = Style::new().bold().underline();
const LITERAL: Style = Style::new().bold();

/// Prepares `root` for parsing and `--help`.
///
/// Each command's long description is moved into its short description. If a command had any long
/// text, clap would switch to a layout with three lines per option.
pub(crate) fn for_terminal(root: Command) -> Command {
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{HEADING}{GLOBAL_OPTIONS}:{HEADING:#}\n\
         {{options}}{{after-help}}",
        command_list(&root)
    );
    let compact = |command: Command| match command.get_long_about().cloned() {
        Some(about) => command.about(about).long_about(None::<&str>),
        None => command,
    };
    compact(annotate(root, "")).mut_subcommands(compact).help_template(template)
}

/// Prepares `root` for man pages and completions. Each page lists the exit codes.
pub(crate) fn for_manual(root: Command) -> Command {
    annotate(root, &format!("\n{}", Exit::table()))
}

/// Lists the commands under their headings.
fn command_list(root: &Command) -> String {
    let width = root.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or(0);
    let row = |name: &&str| {
        let summary = root.find_subcommand(name).and_then(Command::get_about);
        let summary = summary.map(ToString::to_string).unwrap_or_default();
        format!("  {LITERAL}{name:width$}{LITERAL:#}  {summary}\n")
    };
    let groups = GROUPS.map(|(title, names)| section(title, names.iter().map(row)) + "\n");
    groups.concat()
}

/// Adds examples and `footer` to every command, and hides the options that do not apply to it.
fn annotate(root: Command, footer: &str) -> Command {
    let root = root.mut_args(|it| it.hide_env_values(true));
    let globals = root.get_arguments().filter(|it| it.is_global_set());
    let globals: Vec<Arg> = globals.map(|it| it.clone().help_heading(GLOBAL_OPTIONS)).collect();
    let paths = PATH_FORMS.iter().map(|(form, meaning)| format!("  {form:22}  {meaning}\n"));
    let sections = [
        section("Paths", paths),
        examples(&Example::first_steps()),
        Exit::table().replacen("Exit codes:", &format!("{HEADING}Exit codes:{HEADING:#}"), 1),
        "Run `larder COMMAND --help` for the options and examples of a command.".to_owned(),
    ];
    root.after_help(sections.join("\n"))
        .mut_subcommands(|it| annotate_subcommand(it, "larder", &globals, footer))
}

fn annotate_subcommand(command: Command, parent: &str, globals: &[Arg], footer: &str) -> Command {
    let name = format!("{parent} {}", command.get_name());
    let after_help = examples(&Example::of(&name, &command)) + footer;
    let version = Arg::new("version").short('V').long("version").action(ArgAction::Version);
    // clap does not propagate a global option to a command that has its own copy.
    command
        .args(globals)
        .mut_args(|it| {
            let applies = catalog::applies(it.get_id().as_str(), &name);
            if applies { it.hide_env_values(true) } else { it.hide(true) }
        })
        .disable_version_flag(true)
        .arg(version.hide(true))
        .after_help(after_help)
        .mut_subcommands(|it| annotate_subcommand(it, &name, globals, footer))
}

fn examples(examples: &[Example]) -> String {
    let lines =
        examples.iter().map(|it| format!("  {}\n  {LITERAL}{}{LITERAL:#}\n", it.comment, it.line));
    section("Examples", lines)
}

fn section(title: &str, lines: impl Iterator<Item = String>) -> String {
    format!("{HEADING}{title}:{HEADING:#}\n{}", lines.collect::<String>())
}
