//! [`Configuration`]: the options of a program, from its flags, from variables and from a file.
//!
//! Every option has one definition, its flag. This module finds the values that the flags do not
//! give, and passes them to the parser of the flags as if they had been typed. So each value is
//! checked in one place, wherever it comes from.
//!
//! Rules:
//! 1. A flag overrides the environment variable `KV_...`, which overrides the file of `--config`,
//!    which overrides the default.
//! 2. A value that conflicts with one of higher precedence is ignored: `--endpoints` replaces a
//!    `cluster` in the file.
//! 3. Only options of the whole program can be set like this. `delete --all` must be typed.
//! 4. In names, case does not matter, nor does `_` for `-`.

mod file;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use addresses::hide_password;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use strsim::{damerau_levenshtein, jaro_winkler};

use crate::Generated;
use crate::bare_number::{bare_duration_warning, bare_size_warning};

/// The flags that say where the configuration is, and what to do with it.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Configuration")]
pub struct ConfigurationFlags {
    /// Read options from a TOML file, with lines such as: cluster = "10.0.0.1:8080". Environment
    /// variables (such as KV_CLUSTER) override the file, and flags override both
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub config: Option<PathBuf>,

    /// Print the value and source of every option in --config format, and exit
    #[arg(long)]
    pub print_config: bool,

    /// Validate the configuration, report the first error with its location, and exit
    #[arg(long, conflicts_with = "print_config")]
    pub check_config: bool,

    /// Print the manual (man, markdown) or shell completions (complete-bash, complete-fish,
    /// complete-zsh), and exit
    #[arg(long, value_enum, value_name = "KIND", hide_possible_values = true)]
    #[arg(conflicts_with_all = ["print_config", "check_config"])]
    pub generate: Option<Generated>,
}

/// The names of [`ConfigurationFlags`] and of clap's own flags, which no file can set.
const COMMAND_LINE_ONLY: [&str; 6] =
    ["config", "print-config", "check-config", "generate", "help", "version"];

/// The prefix of all environment variables that set options.
const PREFIX: &str = "KV_";

/// The place from which a value comes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The command line.
    Flag,
    /// The environment variable with this name.
    Variable(String),
    /// A configuration file.
    File {
        /// The path, as it was given.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
    },
    /// The defaults with this description, which the program has [implied](Configuration::imply).
    Implied(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag => f.write_str("the command line"),
            Self::Variable(name) => f.write_str(name),
            Self::File { path, line } => write!(f, "{}, line {line}", path.display()),
            Self::Implied(description) => f.write_str(description),
        }
    }
}

/// The reason why there is no configuration.
#[derive(Debug)]
pub enum ConfigurationError {
    /// The flags are wrong, or ask for help. The error prints itself.
    Flags(clap::Error),
    /// An environment variable or a file is invalid. The message names which one.
    VariableOrFile(String),
}

/// The options of a program, with their origins.
#[derive(Clone, Debug)]
pub struct Configuration {
    program: Command,
    /// The command line.
    arguments: Vec<OsString>,
    /// The arguments that stand for values from elsewhere, each with the name of its option.
    added: Vec<(String, OsString)>,
    matches: ArgMatches,
    /// The origin of each option that does not have its default, by the name of its flag.
    origins: BTreeMap<String, Origin>,
    /// Warnings about variables that are probably misspelled, and about values without a unit.
    pub warnings: Vec<String>,
    /// The unknown variables that would set an option, if their names were spelled like it.
    pub misspellings: Vec<Misspelling>,
}

/// An environment variable whose name resembles that of an option.
#[derive(Clone, Debug)]
pub struct Misspelling {
    /// The name of the variable.
    pub variable: String,
    /// The name of the option's flag.
    pub option: String,
}

impl fmt::Display for Misspelling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let meant = self.option.to_ascii_uppercase().replace('-', "_");
        write!(f, "unknown environment variable {}: did you mean {PREFIX}{meant}?", self.variable)
    }
}

/// Returns true if `name` differs from the `known` one by no more than a slip in typing.
pub fn resembles(name: &str, known: &str) -> bool {
    let max_typos = if name.len() < 6 { 1 } else { 2 };
    damerau_levenshtein(known, name) <= max_typos
}

/// A value that is not on the command line.
struct ExternalValue {
    name: String,
    value: OsString,
    origin: Origin,
}

impl Configuration {
    /// Finds the options of `program`, which must have [`ConfigurationFlags`]. `arguments` begins
    /// with the name of the program. `file_variable` is the variable that stands for `--config`.
    pub fn load(
        mut program: Command,
        file_variable: &str,
        arguments: impl IntoIterator<Item = OsString>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, ConfigurationError> {
        program.build();
        let arguments: Vec<OsString> = arguments.into_iter().collect();

        // The command line is parsed twice. This first pass only finds out which flags were typed.
        // It also handles `--help`, which must work even if the file is invalid.
        let typed = program
            .clone()
            .ignore_errors(true)
            .try_get_matches_from(&arguments)
            .map_err(ConfigurationError::Flags)?;
        let options = settable(&program, typed.subcommand_name());
        let origins: BTreeMap<String, Origin> = options
            .iter()
            .filter(|option| is_typed(&typed, option))
            .map(|option| (flag_name(option).to_owned(), Origin::Flag))
            .collect();

        // Read the environment and the file.
        let mut variables: Vec<(OsString, OsString)> = variables.into_iter().collect();
        variables.retain(|(name, _)| name.to_str().is_some_and(|name| name.starts_with(PREFIX)));
        variables.sort();
        let file = typed_file(&typed).or_else(|| path_in_variable(&variables, file_variable));
        let (from_variables, misspellings) = read_variables(&program, variables, file_variable);
        let from_file = match file {
            Some(path) => read_file(&program, &path).map_err(ConfigurationError::VariableOrFile)?,
            None => Vec::new(),
        };

        // The second pass parses all options together.
        let warnings = misspellings.iter().map(|it| format!("ignoring {it}")).collect();
        let added = Vec::new();
        let mut configuration =
            Self { program, arguments, added, matches: typed, origins, warnings, misspellings };
        configuration.add_layer(from_variables)?;
        configuration.add_layer(from_file)?;
        configuration.parse()?;

        for option in settable(&configuration.program, None) {
            let warning = configuration.bare_number_warning(&option);
            configuration.warnings.extend(warning);
        }
        Ok(configuration)
    }

    /// Adds variables `KV_...` that every other source overrides.
    pub fn add_fallbacks(
        &mut self,
        variables: Vec<(OsString, OsString)>,
    ) -> Result<(), ConfigurationError> {
        let (values, _) = read_variables(&self.program, variables, "");
        self.add_layer(values)?;
        self.parse()
    }

    /// Adds defaults that depend on other options, by the names of their flags. Every other source
    /// overrides them.
    pub fn imply(
        &mut self,
        description: &'static str,
        defaults: &[(&str, &str)],
    ) -> Result<(), ConfigurationError> {
        let values = defaults.iter().map(|(name, value)| ExternalValue {
            name: (*name).to_owned(),
            value: value.into(),
            origin: Origin::Implied(description),
        });
        self.add_layer(values.collect())?;
        self.parse()
    }

    /// Discards the values that the file at `path` has for these options.
    pub fn discard(&mut self, path: &Path, names: &[&str]) -> Result<(), ConfigurationError> {
        self.origins.retain(|name, origin| {
            let is_in_file = matches!(origin, Origin::File { path: file, .. } if file == path);
            !(is_in_file && names.contains(&name.as_str()))
        });
        self.added.retain(|(name, _)| self.origins.contains_key(name));
        self.parse()
    }

    /// Turns values into arguments, unless an earlier source overrides them.
    fn add_layer(&mut self, layer: Vec<ExternalValue>) -> Result<(), ConfigurationError> {
        let options = settable(&self.program, self.matches.subcommand_name());
        let overriding = self.origins.clone();

        for ExternalValue { name, value, origin } in layer {
            let Some(option) = options.iter().find(|option| flag_name(option) == name) else {
                continue;
            };

            // An invalid value is an error even if it is overridden.
            let argument = to_argument(&self.program, option, value, &origin)
                .map_err(ConfigurationError::VariableOrFile)?;
            if overriding.keys().any(|other| excludes(&self.program, option, other)) {
                continue;
            }

            self.added.extend(argument.map(|argument| (name.clone(), argument)));
            self.origins.insert(name, origin);
        }
        Ok(())
    }

    /// Parses the command line together with the added arguments.
    fn parse(&mut self) -> Result<(), ConfigurationError> {
        let subcommand = self.matches.subcommand_name();
        let at = insertion_index(&self.arguments, &settable(&self.program, subcommand), subcommand);
        let mut arguments = self.arguments.clone();
        arguments.splice(at..at, self.added.iter().map(|(_, argument)| argument.clone()));

        let parsed = self.program.clone().try_get_matches_from(arguments);
        self.matches =
            parsed.map_err(|error| attribute_error(without_password(error), &self.origins))?;
        Ok(())
    }

    /// Returns the options as the type from which `program` was derived.
    ///
    /// # Errors
    ///
    /// If `program` was derived from a type other than `T`.
    pub fn options<T: FromArgMatches>(&self) -> Result<T, ConfigurationError> {
        T::from_arg_matches(&self.matches).map_err(ConfigurationError::Flags)
    }

    /// Writes a file that describes the program.
    pub fn generate(&self, kind: Generated, out: &mut impl io::Write) -> io::Result<()> {
        kind.write(&mut self.program.clone(), out)
    }

    /// Returns the origin of an option, by the name of its flag. `None` if it has its default.
    pub fn origin(&self, name: &str) -> Option<&Origin> {
        self.origins.get(name)
    }

    /// Adds to an error which files and variables have the flags that it names, because the user
    /// did not type them.
    #[must_use]
    pub fn explain(&self, error: &str) -> String {
        explain(error, &self.origins)
    }

    /// Returns the names of the options that have other values in `later`, apart from the
    /// [implied](Self::imply) defaults.
    pub fn changes(&self, later: &Self) -> Vec<String> {
        let options = settable(&self.program, None);
        let differs = |option: &&Arg| self.values(option) != later.values(option);
        let names = options.iter().filter(differs).map(|option| flag_name(option).to_owned());
        names.filter(|name| self.is_explicit(name) || later.is_explicit(name)).collect()
    }

    /// Returns true if a flag, a variable or the file sets this option.
    fn is_explicit(&self, name: &str) -> bool {
        self.origin(name).is_some_and(|origin| !matches!(origin, Origin::Implied(_)))
    }

    /// Returns a warning if `option` is a duration or size that was given without a unit.
    fn bare_number_warning(&self, option: &Arg) -> Option<String> {
        // A default value has no origin, and gets no warning.
        self.origin(flag_name(option))?;

        let flag = format!("--{}", flag_name(option));
        let text = self.values(option).first()?.to_str()?;
        let warning = match option.get_value_names()?.first()?.as_str() {
            "TIME" | "DURATION" => bare_duration_warning(&flag, text)?,
            "SIZE" => bare_size_warning(&flag, text)?,
            _ => return None,
        };
        Some(self.explain(&warning))
    }

    fn values(&self, option: &Arg) -> Vec<&OsStr> {
        self.matches.get_raw(option.get_id().as_str()).into_iter().flatten().collect()
    }
}

/// A file for `--config` that has the same result. Options with their defaults are comments.
impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for option in settable(&self.program, None) {
            let name = flag_name(&option);
            let values = self.values(&option);
            let origin = self.origin(name);
            if option.is_hide_set() && origin.is_none() {
                continue;
            }

            let comment = if self.is_explicit(name) { "" } else { "# " };
            let line = if values.is_empty() {
                format!("{comment}{name} =")
            } else if is_secret(&option, &values) {
                // This output ends up in bug reports.
                format!("# {name} = <secret>")
            } else {
                let texts: Vec<_> = values.iter().map(|value| value.to_string_lossy()).collect();
                format!("{comment}{name} = {}", toml_value(&option, &texts.join(",")))
            };

            let origin = match origin {
                Some(Origin::Flag) => format!("--{name}"),
                Some(origin) => origin.to_string(),
                None if values.is_empty() => "not set".to_owned(),
                None => "default".to_owned(),
            };
            writeln!(f, "{line:<40}  # {origin}")?;
        }
        Ok(())
    }
}

/// Returns where further arguments can be inserted. Options of the whole program stand before a
/// subcommand, and those that only the subcommand shares stand after it.
fn insertion_index(arguments: &[OsString], options: &[Arg], subcommand: Option<&str>) -> usize {
    let has_global_options = options.iter().any(Arg::is_global_set);
    let word = subcommand.filter(|_| !has_global_options);
    let at = word.and_then(|word| arguments.iter().position(|argument| argument == word));
    at.map_or(1, |at| at + 1).min(arguments.len())
}

/// Hides the password of an address that a parser error quotes.
fn without_password(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand]
    {
        if let Some(ContextValue::String(text)) = error.get(kind) {
            error.insert(kind, ContextValue::String(hide_password(text)));
        }
    }
    error
}

/// Blames a variable or the file for a parser error that names a flag which the user did not type.
fn attribute_error(error: clap::Error, origins: &BTreeMap<String, Origin>) -> ConfigurationError {
    let message = one_line(&error);
    let explained = explain(&message, origins);

    if explained == message {
        ConfigurationError::Flags(error)
    } else {
        ConfigurationError::VariableOrFile(explained)
    }
}

/// Adds the origins of flags that an error names, unless they were typed.
fn explain(error: &str, origins: &BTreeMap<String, Origin>) -> String {
    let notes: Vec<String> = origins
        .iter()
        .filter(|(name, origin)| **origin != Origin::Flag && mentions_flag(error, name))
        .map(|(name, origin)| format!("--{name} is from {origin}"))
        .collect();

    if notes.is_empty() { error.to_owned() } else { format!("{error} ({})", notes.join("; ")) }
}

/// Returns true if `text` contains `--name`, other than as the prefix of a longer flag.
fn mentions_flag(text: &str, name: &str) -> bool {
    let flag = format!("--{name}");
    text.match_indices(&flag).any(|(at, _)| {
        let next = text[at + flag.len()..].chars().next();
        next.is_none_or(|next| next != '-' && !next.is_alphanumeric())
    })
}

/// Returns the first paragraph of an error, without the usage.
fn one_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let first = text.split("\n\n").next().unwrap_or_default();
    let words: Vec<&str> = first.split_whitespace().collect();
    let line = words.join(" ");
    line.strip_prefix("error: ").unwrap_or(&line).to_owned()
}

/// Writes a value as TOML has it: bare if it is a number or a boolean.
fn toml_value(option: &Arg, value: &str) -> String {
    let is_number = value.parse::<i64>().is_ok_and(|number| number.to_string() == value);
    if is_number || !takes_value(option) {
        return value.to_owned();
    }
    toml::Value::String(value.to_owned()).to_string()
}

/// Returns the options that files and variables can set. With a subcommand, these are only the
/// options that the subcommand shares with the program.
fn settable(program: &Command, subcommand: Option<&str>) -> Vec<Arg> {
    let is_settable =
        |option: &&Arg| option.get_long().is_some_and(|name| !COMMAND_LINE_ONLY.contains(&name));
    let options: Vec<Arg> = program.get_arguments().filter(is_settable).cloned().collect();
    let Some(subcommand) = subcommand.and_then(|name| program.find_subcommand(name)) else {
        return options;
    };

    // A flag that selects what the subcommand does only happens to have the name of an option.
    let selects_action = |option: &Arg| {
        let mut required = subcommand.get_groups().filter(|group| group.is_required_set());
        required.any(|group| group.get_args().any(|id| id == option.get_id()))
    };
    let is_shared = |option: &&Arg| {
        options.iter().any(|own| own.get_long() == option.get_long()) && !selects_action(option)
    };
    subcommand.get_arguments().filter(is_settable).filter(is_shared).cloned().collect()
}

/// Returns true for a token, and for a user or an address that includes a password.
fn is_secret(option: &Arg, values: &[&OsStr]) -> bool {
    let mut texts = values.iter().map(|value| value.to_string_lossy());
    match flag_name(option) {
        "user" => texts.any(|text| text.contains(':')),
        // Other addresses were rejected when they were parsed.
        "endpoints" | "cluster" => texts.any(|text| hide_password(&text) != text),
        _ => option.get_value_names().is_some_and(|names| names == ["TOKEN"]),
    }
}

fn flag_name(option: &Arg) -> &str {
    option.get_long().unwrap_or_default()
}

fn takes_value(option: &Arg) -> bool {
    matches!(option.get_action(), ArgAction::Set | ArgAction::Append)
}

/// Returns the value of `--config`, which some subcommands have as well.
fn typed_file(matches: &ArgMatches) -> Option<PathBuf> {
    let inner = matches.subcommand().and_then(|(_, matches)| typed_file(matches));
    inner.or_else(|| matches.try_get_one::<PathBuf>("config").ok().flatten().cloned())
}

/// Returns the path in the variable `name`. An empty variable counts as unset.
fn path_in_variable(variables: &[(OsString, OsString)], name: &str) -> Option<PathBuf> {
    let (_, path) = variables.iter().find(|(variable, _)| variable == name)?;
    (!path.is_empty()).then(|| PathBuf::from(path))
}

/// Returns true if `option` is on the command line, before or after a subcommand.
fn is_typed(matches: &ArgMatches, option: &Arg) -> bool {
    let id = option.get_id().as_str();
    let is_here = matches.try_contains_id(id).is_ok()
        && matches.value_source(id) == Some(ValueSource::CommandLine);
    is_here || matches.subcommand().is_some_and(|(_, matches)| is_typed(matches, option))
}

/// Returns true if `option` is `other`, or cannot be used together with it.
fn excludes(program: &Command, option: &Arg, other: &str) -> bool {
    let conflicts = |option: &Arg, other: &str| {
        program.get_arg_conflicts_with(option).iter().any(|arg| flag_name(arg) == other)
    };

    let Some(known) = program.get_arguments().find(|arg| flag_name(arg) == other) else {
        return false;
    };
    flag_name(option) == other || conflicts(option, other) || conflicts(known, flag_name(option))
}

/// Returns the name of an option as its flag has it.
fn normalize(name: &str) -> String {
    name.trim_start_matches('-').to_ascii_lowercase().replace('_', "-")
}

/// Returns the options in variables, and the misspelled names. Other programs may have
/// variables with the same beginning, so an unknown name is no error.
fn read_variables(
    program: &Command,
    variables: Vec<(OsString, OsString)>,
    file_variable: &str,
) -> (Vec<ExternalValue>, Vec<Misspelling>) {
    let mut found = Vec::new();
    let mut misspellings = Vec::new();
    let options = settable(program, None);

    for (variable, value) in variables {
        let Some(variable) = variable.to_str().filter(|name| *name != file_variable) else {
            continue;
        };

        // `${KV_CLUSTER:-}` sets an empty variable.
        let value = value.to_str().map_or_else(|| value.clone(), |text| text.trim().into());
        if value.is_empty() {
            continue;
        }

        let name = normalize(&variable[PREFIX.len()..]);
        let origin = Origin::Variable(variable.to_owned());
        if options.iter().any(|option| flag_name(option) == name) {
            found.push(ExternalValue { name, value, origin });
            continue;
        }

        // The value tells `KV_SECURED=true` from another program's `KV_SECRET`.
        let is_meant = |option: &&Arg| {
            resembles(&name, flag_name(option))
                && matches!(to_argument(program, option, value.clone(), &origin), Ok(Some(_)))
        };
        misspellings.extend(options.iter().find(is_meant).map(|option| Misspelling {
            variable: variable.to_owned(),
            option: flag_name(option).to_owned(),
        }));
    }

    (found, misspellings)
}

fn read_file(program: &Command, path: &Path) -> Result<Vec<ExternalValue>, String> {
    let options = settable(program, None);
    let mut found: Vec<ExternalValue> = Vec::new();

    for file::Entry { key, value, line } in file::read(path)? {
        let name = normalize(&key);
        let origin = Origin::File { path: path.to_owned(), line };

        if found.iter().any(|other| other.name == name) {
            return Err(format!("{origin}: {name} is set twice: remove one of the lines"));
        }
        if !options.iter().any(|option| flag_name(option) == name) {
            return Err(format!("{origin}: unknown option {key:?}: {}", advice(&options, &name)));
        }

        found.push(ExternalValue { name, value: value.into(), origin });
    }
    Ok(found)
}

/// Says which option an unknown name may mean.
fn advice(options: &[Arg], unknown: &str) -> String {
    let similarity = |option: &Arg| {
        let contains = flag_name(option).contains(unknown) && unknown.len() > 2;
        jaro_winkler(flag_name(option), unknown) + f64::from(u8::from(contains))
    };

    let best = options.iter().max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    match best.filter(|option| similarity(option) > 0.8) {
        Some(option) => format!("did you mean {}?", flag_name(option)),
        None if COMMAND_LINE_ONLY.contains(&unknown) => {
            "it is only valid on the command line".to_owned()
        }
        None => "see --help for a list".to_owned(),
    }
}

/// Returns the argument that has the same effect as a value from elsewhere; `None` for a switch
/// that is off.
fn to_argument(
    program: &Command,
    option: &Arg,
    mut value: OsString,
    origin: &Origin,
) -> Result<Option<OsString>, String> {
    let name = flag_name(option);
    if !takes_value(option) {
        return match value.to_string_lossy().to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Ok(Some(format!("--{name}").into())),
            "false" | "no" | "off" | "0" => Ok(None),
            other => Err(format!("{origin}: {name} is {other:?}: expected true or false")),
        };
    }

    // People write the names of values in any case.
    let names = option.get_possible_values();
    if let Some(known) = names.iter().find(|known| value.eq_ignore_ascii_case(known.get_name())) {
        value = known.get_name().into();
    }

    let mut argument = OsString::from(format!("--{name}="));
    argument.push(value);
    let parsed = program.clone().try_get_matches_from([OsString::new(), argument.clone()]);
    match parsed {
        Err(error)
            if matches!(error.kind(), ErrorKind::InvalidValue | ErrorKind::ValueValidation) =>
        {
            Err(format!("{origin}: {}", one_line(&without_password(error))))
        }
        // Whatever else is wrong concerns several options, which are parsed together later.
        _ => Ok(Some(argument)),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::{CommandFactory, Parser};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};
    use proptest::test_runner::{Config, RngSeed};
    use units::{Size, duration, duration_text, whole};

    use super::*;

    #[derive(Debug, Parser)]
    #[command(name = "program", args_conflicts_with_subcommands = true)]
    struct Options {
        #[arg(long, default_value_t = 1, value_parser = whole(1..=9_u64))]
        node_id: u64,
        #[arg(long)]
        bind: Option<String>,
        #[arg(long, requires = "bind")]
        advertise: Option<String>,
        #[arg(long, conflicts_with = "endpoints")]
        cluster: Option<String>,
        #[arg(long)]
        endpoints: Option<String>,
        #[arg(long, value_parser = ["fast", "slow"], default_value = "fast")]
        mode: String,
        #[arg(short, long)]
        verbose: bool,
        #[command(flatten)]
        configuration: ConfigurationFlags,
        #[command(subcommand)]
        command: Option<Subcommand>,
    }

    #[derive(Debug, clap::Subcommand)]
    enum Subcommand {
        Restore {
            #[arg(long, value_parser = whole(1..=9_u64))]
            node_id: u64,
            #[arg(long)]
            yes: bool,
        },
    }

    /// Loads a configuration with this file, if it is not empty.
    fn load(
        flags: &str,
        variables: &[(&str, &str)],
        file: impl AsRef<[u8]>,
    ) -> Result<Configuration, String> {
        let file = file.as_ref();
        let temporary = tempfile::NamedTempFile::new().unwrap();
        let path = temporary.path();
        fs::write(path, file).unwrap();

        let words = std::iter::once("program").chain(flags.split_whitespace());
        let mut variables: Vec<(OsString, OsString)> =
            variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
        if !file.is_empty() {
            variables.push(("KV_CONFIG".into(), path.into()));
        }

        let words = words.map(OsString::from);
        Configuration::load(Options::command(), "KV_CONFIG", words, variables).map_err(|error| {
            match error {
                ConfigurationError::Flags(error) => error.to_string(),
                ConfigurationError::VariableOrFile(why) => why,
            }
        })
    }

    fn options(configuration: &Configuration) -> Options {
        configuration.options().unwrap()
    }

    #[test]
    fn a_flag_counts_more_than_a_variable_a_file_and_the_default() {
        let variables = [("KV_NODE_ID", "3"), ("KV_BIND", "variable"), ("KV_MODE", "")];
        let file = "node_id = 4\nbind = 'file'\nCluster = ['a:1', 'b:1']\nverbose = true\n";

        let loaded = load("--node-id 2", &variables, file).unwrap();

        let found = options(&loaded);
        assert_eq!((found.node_id, found.bind.as_deref()), (2, Some("variable")));
        assert_eq!((found.cluster.as_deref(), &*found.mode), (Some("a:1,b:1"), "fast"));
        assert!(found.verbose);

        assert_eq!(loaded.origin("node-id"), Some(&Origin::Flag));
        assert_eq!(loaded.origin("bind"), Some(&Origin::Variable("KV_BIND".into())));
        assert!(matches!(loaded.origin("cluster"), Some(Origin::File { line: 3, .. })));
        assert_eq!(loaded.origin("mode"), None);
    }

    #[test]
    fn what_contradicts_a_value_that_counts_more_is_passed_over() {
        let found = load("--endpoints a:1", &[("KV_CLUSTER", "b:1")], "").unwrap();
        assert_eq!(options(&found).cluster, None);

        let found = load("", &[("KV_CLUSTER", "b:1")], "endpoints = 'a:1'").unwrap();
        assert_eq!(options(&found).endpoints, None);

        let message = load("", &[], "endpoints = 'a:1'\ncluster = 'b:1'").unwrap_err();
        assert!(message.contains("--cluster") && message.contains("--endpoints"), "{message}");

        // A flag may need another one that is elsewhere.
        assert!(load("--advertise a:1", &[], "bind = 'b:1'").is_ok());
        assert!(load("--advertise a:1", &[], "").is_err());
    }

    #[test]
    fn a_wrong_value_is_named_with_its_place() {
        let message = load("", &[], "\nnode-id = 10\n").unwrap_err();
        assert!(message.contains("line 2: ") && message.contains("from 1 to 9"), "{message}");

        let message = load("", &[("KV_NODE_ID", "moon")], "").unwrap_err();
        assert!(
            message.starts_with("KV_NODE_ID: ") && message.contains("from 1 to 9"),
            "{message}"
        );

        let message = load("", &[], "verbose = 'perhaps'").unwrap_err();
        assert!(message.contains("line 1: ") && message.contains("true or false"), "{message}");

        assert_eq!(options(&load("", &[], "mode = 'SLOW'").unwrap()).mode, "slow");

        let message = load("", &[], "node-id = 1\nnode_id = 2").unwrap_err();
        assert!(message.contains("line 2: node-id is set twice"), "{message}");

        let loaded = load("", &[("KV_BIND", "x")], "node-id = 2").unwrap();
        let message = loaded.explain("--bind is x, and --node-id-2 is unknown");
        assert!(message.ends_with("(--bind is from KV_BIND)"), "{message}");
    }

    #[test]
    fn an_unknown_name_is_refused_in_a_file_with_the_nearest_one() {
        let message = load("", &[], "nodeid = 2").unwrap_err();
        assert!(
            message.contains("line 1: ") && message.contains("did you mean node-id?"),
            "{message}"
        );

        let message = load("", &[], "print-config = true").unwrap_err();
        assert!(message.contains("unknown option"), "{message}");

        // Kubernetes sets such variables for a service called kv.
        let loaded = load("", &[("KV_PORT", "tcp://10.0.0.1:80"), ("KV_NODEID", "2")], "").unwrap();
        let warnings =
            ["ignoring unknown environment variable KV_NODEID: did you mean KV_NODE_ID?"];
        assert_eq!(loaded.warnings, warnings);
    }

    #[test]
    fn a_subcommand_gets_the_options_that_it_shares_and_no_others() {
        let variables = [("KV_NODE_ID", "3"), ("KV_YES", "true"), ("KV_BIND", "x")];
        let loaded = load("restore", &variables, "").unwrap();
        let Some(Subcommand::Restore { node_id: 3, yes: false }) = options(&loaded).command else {
            panic!("{loaded:?}")
        };
        assert!(load("restore", &[], "").is_err());
    }

    #[test]
    fn the_printed_configuration_is_a_file_with_the_same_result() {
        let variables = [("KV_CLUSTER", "1=a:1,2=b:1"), ("KV_BIND", r#"C:\"x""#)];
        let printed = load("--node-id 2 -v", &variables, "").unwrap().to_string();
        assert!(printed.contains("# mode = \"fast\""), "{printed}");

        let again = load("", &[], &printed).unwrap();
        let found = options(&again);
        assert_eq!((found.node_id, found.verbose, found.endpoints), (2, true, None));
        assert_eq!(found.bind.as_deref(), Some(r#"C:\"x""#));
        assert_eq!(found.cluster.as_deref(), Some("1=a:1,2=b:1"));
        assert_eq!(again.changes(&load("--node-id 3", &[], &printed).unwrap()), ["node-id"]);
    }

    #[test]
    fn help_needs_no_valid_file() {
        assert!(load("--help", &[], "what?").unwrap_err().contains("Usage"));
    }

    const LINES: &[&str] = &[
        "node-id = 2",
        "BIND = 'é:1' # comment",
        r#"advertise = "a\n\u00e9\"""#,
        "cluster = [\r\n'a:1', ['b:1'],\n]",
        r#"endpoints = """a""""#,
        "mode = 'Slow'",
        "verbose = true",
        "[section]",
    ];

    const PIECES: &[&[u8]] = &[
        b"",
        b"=",
        b"'",
        b"\"",
        b"\\",
        b"[",
        b"{",
        b".",
        b"#",
        b"\n",
        b"\r",
        b"\xc3\xa9",
        b"\xff",
    ];

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn any_file_is_rejected_or_means_what_is_printed(
            lines in vec(select(LINES), 1..4),
            changes in vec((any::<Index>(), 0..3_usize, select(PIECES)), 0..3),
            is_utf_16 in any::<bool>(),
        ) {
            let mut file = lines.join("\n").into_bytes();
            if is_utf_16 {
                let units = file.iter().flat_map(|byte| [*byte, 0]);
                file = [0xff, 0xfe].into_iter().chain(units).collect();
            }
            for (at, removed, piece) in changes {
                let at = at.index(file.len() + 1);
                file.splice(at..file.len().min(at + removed), piece.iter().copied());
            }
            if let Ok(loaded) = load("", &[], file) {
                let again = load("", &[], loaded.to_string()).unwrap();
                prop_assert_eq!(loaded.changes(&again), [""; 0]);
            }
        }

        #[test]
        fn any_duration_or_size_is_rejected_or_written_back(
            text in "([-+ P]?[0-9]{0,21}([.,e][0-9]{0,12})?(ms|[smhdwé]|[kMGE]i?B?)?){1,2}",
        ) {
            if let Ok(parsed) = duration(&text) {
                prop_assert_eq!(duration(&duration_text(parsed)), Ok(parsed));
            }
            if let Ok(parsed) = text.parse::<Size>() {
                prop_assert_eq!(parsed.to_string().parse(), Ok(parsed));
            }
        }
    }
}
