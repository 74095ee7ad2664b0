//! Regular expressions over topic names, in the RE2 syntax that Kafka uses. A pattern must match the whole name.
//!
//! The `regex-syntax` crate reads nearly the same syntax. [`Translator`] rewrites the differences:
//!
//! | RE2 | the crate |
//! |---|---|
//! | `\Q…\E` quotes text | has no quotes |
//! | `[`, `&&`, `~~` and `--` in a class are characters, and so is the hyphen in `[\w-.]` | has nested classes and set operations |
//! | a `{` that opens no count is a character, and so are `\<` and `\>` | rejects it; has word boundaries |
//! | `\pL` and the like | needs Unicode tables, although topic names are ASCII |
//!
//! Time and memory are bounded: matching gives up once it has filled its memory a few times.

use std::fmt::Write;

use quire_base::tasks::spawn_blocking;
use quire_protocol::limits;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Anchored, Input};
use regex_syntax::hir::{Hir, Look};

use super::caller::Caller;

/// How often matching may fill its memory before it gives up.
const CACHE_CLEARS_MAX: usize = 2;

/// The characters of topic names in each Unicode class that has some.
const UNICODE_CLASSES: [(&str, &str); 12] = [
    ("Any", r"\x00-\x7f"),
    ("Common", r"0-9._\-"),
    ("L", "A-Za-z"),
    ("Latin", "A-Za-z"),
    ("Ll", "a-z"),
    ("Lu", "A-Z"),
    ("N", "0-9"),
    ("Nd", "0-9"),
    ("P", r"._\-"),
    ("Pc", "_"),
    ("Pd", r"\-"),
    ("Po", "."),
];

/// A compiled pattern.
pub(super) struct TopicPattern {
    dfa: DFA,
    cache: Cache,
}

/// Why a pattern cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("the pattern is not a regular expression in RE2's syntax: {0}")]
    Syntax(String),
    #[error("the pattern is too long or too complex; simplify it, or subscribe to topics by name")]
    TooComplex,
}

/// Returns the items whose name matches a pattern. Outside ASCII, a dot or a class matches one byte of a character.
pub async fn select_matching<T: Send + 'static>(
    caller: &Caller,
    source: &str,
    items: Vec<T>,
    name: fn(&T) -> &str,
) -> Result<Vec<T>, PatternError> {
    let permit = caller.context.memory.pattern_matchers.open_account(&caller.principal).reserve(1).await;
    let source = source.to_owned();
    let matching = spawn_blocking(move || {
        let _permit = permit;
        let mut pattern = TopicPattern::compile(&source)?;
        let mut selected = Vec::new();
        for item in items {
            if pattern.matches(name(&item))? {
                selected.push(item);
            }
        }
        Ok(selected)
    });
    matching.await.unwrap_or(Err(PatternError::TooComplex))
}

impl TopicPattern {
    pub(super) fn compile(source: &str) -> Result<TopicPattern, PatternError> {
        if source.len() > limits::GROUP_PATTERN_BYTES_MAX {
            return Err(PatternError::TooComplex);
        }
        let translated = Translator { rest: source, out: String::new() }.translate()?;
        let mut parser = regex_syntax::ParserBuilder::new().unicode(false).utf8(false).octal(true).build();
        let parsed = parser.parse(&translated).map_err(|error| {
            PatternError::Syntax(match error {
                regex_syntax::Error::Parse(error) => error.kind().to_string(),
                regex_syntax::Error::Translate(error) => error.kind().to_string(),
                other => other.to_string(),
            })
        })?;
        let config = thompson::Config::new()
            .utf8(false)
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(limits::GROUP_PATTERN_MEMORY_MAX));
        let whole = Hir::concat(vec![parsed, Hir::look(Look::End)]);
        let nfa = thompson::Compiler::new().configure(config).build_from_hir(&whole);
        let config = DFA::config()
            .cache_capacity(limits::GROUP_PATTERN_MEMORY_MAX)
            .minimum_cache_clear_count(Some(CACHE_CLEARS_MAX));
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa.map_err(|_| PatternError::TooComplex)?);
        let dfa = dfa.map_err(|_| PatternError::TooComplex)?;
        Ok(TopicPattern { cache: dfa.create_cache(), dfa })
    }

    pub(super) fn matches(&mut self, name: &str) -> Result<bool, PatternError> {
        let found = self.dfa.try_search_fwd(&mut self.cache, &Input::new(name).anchored(Anchored::Yes));
        found.map(|found| found.is_some()).map_err(|_| PatternError::TooComplex)
    }
}

/// Rewrites RE2's syntax for the crate, which then finds most errors.
struct Translator<'a> {
    rest: &'a str,
    out: String,
}

impl Translator<'_> {
    fn translate(mut self) -> Result<String, PatternError> {
        while let Some(next) = self.next_char() {
            match next {
                '\\' if self.skip("Q") => {
                    let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
                    self.rest = rest;
                    quoted.chars().for_each(|literal| self.push_literal(literal));
                }
                '\\' => _ = self.translate_escape()?,
                '[' => self.translate_class()?,
                '{' if !self.opens_count() => self.push_literal(next),
                other if other.is_ascii() => self.out.push(other),
                other => self.push_literal(other),
            }
        }
        Ok(self.out)
    }

    /// Translates a class after its `[`.
    fn translate_class(&mut self) -> Result<(), PatternError> {
        let opening = if self.skip("^") { "[^" } else { "[" };
        self.out.push_str(opening);
        // A `]` in the first position is a character.
        loop {
            let is_single = self.class_item()?;
            if is_single && !self.rest.starts_with("-]") && self.skip("-") {
                self.out.push('-');
                self.class_item()?;
            }
            if self.skip("]") {
                self.out.push(']');
                return Ok(());
            }
        }
    }

    /// Returns whether the item is a single character, which can start a range.
    fn class_item(&mut self) -> Result<bool, PatternError> {
        if self.rest.starts_with("[:")
            && let Some((name, rest)) = self.rest[2..].split_once(":]")
        {
            if regex_syntax::ast::ClassAsciiKind::from_name(name.strip_prefix('^').unwrap_or(name)).is_none()
            {
                return Err(syntax_error("unknown name of a character class"));
            }
            self.out.extend(["[:", name, ":]"]);
            self.rest = rest;
            return Ok(false);
        }
        match self.next_char().ok_or_else(|| syntax_error("unclosed character class"))? {
            '\\' => return self.translate_escape(),
            literal => self.push_literal(literal),
        }
        Ok(true)
    }

    /// Translates an escape after its backslash. Returns whether it is a single character.
    fn translate_escape(&mut self) -> Result<bool, PatternError> {
        let letter = self.next_char().ok_or_else(|| syntax_error("a backslash at the end"))?;
        match letter {
            'p' | 'P' => {
                let name = self.read_argument(1)?;
                let is_negated = (letter == 'P') != name.starts_with('^');
                let known = UNICODE_CLASSES.iter().find(|(known, _)| *known == name.trim_start_matches('^'));
                let (_, members) = known
                    .ok_or_else(|| syntax_error("a Unicode class without a character of topic names"))?;
                self.out.extend([if is_negated { "[^" } else { "[" }, members, "]"]);
            }
            'x' => {
                let code = u32::from_str_radix(&self.read_argument(2)?, 16).ok().and_then(char::from_u32);
                self.push_literal(code.ok_or_else(|| syntax_error("invalid hexadecimal escape"))?);
            }
            // The crate reads these as octal, and RE2 as backreferences, which it rejects.
            '1'..='9' if !self.rest.starts_with(|digit: char| digit.is_digit(8)) => {
                return Err(syntax_error("backreferences are not supported"));
            }
            _ if letter.is_ascii_alphanumeric() => self.out.extend(['\\', letter]),
            literal => self.push_literal(literal),
        }
        Ok(!"pPdDsSwW".contains(letter))
    }

    /// Reads an escape's argument: text in braces, or else `width` characters.
    fn read_argument(&mut self, width: usize) -> Result<String, PatternError> {
        let split =
            if self.skip("{") { self.rest.split_once('}') } else { self.rest.split_at_checked(width) };
        let (argument, rest) = split.ok_or_else(|| syntax_error("incomplete escape"))?;
        self.rest = rest;
        Ok(argument.to_owned())
    }

    /// Returns whether `n}`, `n,}` or `n,m}` follows.
    fn opens_count(&self) -> bool {
        let is_digit = |next: char| next.is_ascii_digit();
        let rest = self.rest.trim_start_matches(is_digit);
        rest.len() < self.rest.len()
            && rest.strip_prefix(',').map_or(rest, |rest| rest.trim_start_matches(is_digit)).starts_with('}')
    }

    /// Writes a character without any special meaning. One byte stands for all that no topic name can have.
    fn push_literal(&mut self, literal: char) {
        // Writing to a string cannot fail.
        let _ = write!(self.out, r"\x{:02x}", u32::from(literal).min(0x80));
    }

    fn next_char(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next()?;
        self.rest = chars.as_str();
        Some(next)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }
}

fn syntax_error(why: &str) -> PatternError {
    PatternError::Syntax(why.to_owned())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quire_engine::rng::{Random, SplitMix64};

    use super::*;

    fn matches(pattern: &str, name: &str) -> Result<bool, PatternError> {
        TopicPattern::compile(pattern)?.matches(name)
    }

    #[test]
    fn patterns_match_whole_names_as_in_re2() {
        let cases = [
            ("flights", "flights", "flights-again"),
            ("lights.*", "lights2", "flights"),
            ("a|ab", "ab", "abc"),
            ("(^a.*)|(^b$)", "b", "bb"),
            ("a.*?", "abc", "ba"),
            ("(?i)EU", "eu", "us"),
            (r"\Qa.b\E.+", "a.bc", "axbc"),
            (r"a\Q.*", "a.*", "a.b"),
            (r"[\w-.]+", "a-b.c", "a b"),
            ("[a&&b]", "a", "c"),
            ("[]a]", "a", "b"),
            ("[^[a]", "b", "a"),
            ("[a-c-]+", "b-", "d"),
            ("[[:digit:]x]{2,3}", "1x", "1x23"),
            ("a{,2}|b", "b", "aa"),
            (r"\pL+\p{Nd}\PL", "ab1-", "ab1c"),
            (r"[\p{Lu}\x2d]+\x{61}", "A-a", "a-a"),
            ("ä?[a-ü]", "z", "A"),
            (r"\ba\<?\056", "a.", "ab"),
        ];
        for (pattern, matching, other) in cases {
            assert_eq!(
                (matches(pattern, matching), matches(pattern, other)),
                (Ok(true), Ok(false)),
                "{pattern}"
            );
        }
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for pattern in
            ["[", "a)|(b", "*", "(?=a)", r"(a)\1", "a\\", r"\p{", r"\xg1", "[b-a]", "[[:x:]]", "a{2,1}"]
        {
            assert_matches!(matches(pattern, "a"), Err(PatternError::Syntax(_)), "{pattern}");
        }
    }

    #[test]
    fn expensive_patterns_are_rejected() {
        assert_eq!(matches("((a{1000}){1000}){1000}", "a"), Err(PatternError::TooComplex));
        assert_eq!(
            matches(&"a".repeat(limits::GROUP_PATTERN_BYTES_MAX + 1), "a"),
            Err(PatternError::TooComplex)
        );
        // Nearly every character of these names leads to a new state.
        let mut pattern = TopicPattern::compile(".*1.{60}").expect("it is small");
        let mut random = SplitMix64::new(1);
        assert!((0..10_000).any(|_| pattern.matches(&format!("{:b}", random.next_u64())).is_err()));
    }

    #[test]
    fn random_patterns_do_not_panic() {
        let pieces: Vec<char> = r"\\\[[]]^-:{},()?*|.QEpxLa1ä".chars().collect();
        let mut random = SplitMix64::new(2);
        let mut piece = || pieces[random.next_u64() as usize % pieces.len()];
        let valid =
            (0..3000).filter(|at| matches(&(0..at % 9).map(|_| piece()).collect::<String>(), "a1").is_ok());
        assert!((300..2700).contains(&valid.count()));
    }
}
