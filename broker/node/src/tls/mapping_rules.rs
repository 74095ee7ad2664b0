//! Kafka's `ssl.principal.mapping.rules`, which turn a certificate's subject into its principal.
//!
//! The rules are separated by commas, and the first that matches the whole subject applies:
//!
//! | rule | principal |
//! |---|---|
//! | `RULE:pattern/replacement/` | the replacement, with `$1` for a group; a final `L` or `U` changes its case |
//! | `DEFAULT` | the whole subject |
//!
//! Patterns have Java's syntax and meaning; see [`java_pattern`].

use std::str::FromStr;

use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{self, NFA};
use regex_automata::util::captures::Captures;
use regex_automata::{Input, PatternID};
use regex_syntax::hir::{Hir, Look};

use super::java_pattern;

/// Enough for `\p{L}{1,255}`: a count repeats the automaton of a Unicode class.
const PATTERN_MEMORY_MAX: usize = 16 << 20;

/// A list of rules, at least one.
#[derive(Debug)]
pub struct MappingRules(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    Default,
    Replace(Box<Replacement>),
}

#[derive(Debug)]
struct Replacement {
    pattern: PikeVM,
    /// The same pattern, from the start of the subject to its end.
    whole: PikeVM,
    parts: Vec<Part>,
    change_case: fn(&str) -> String,
}

#[derive(Debug)]
enum Part {
    Text(char),
    Group(usize),
}

impl MappingRules {
    /// Returns the principal; `None` if no rule matches.
    pub fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace(replacement) => replacement.apply(subject),
        })
    }
}

impl FromStr for MappingRules {
    /// The words that follow "expected".
    type Err = String;

    fn from_str(text: &str) -> Result<MappingRules, String> {
        let mut rules = Vec::new();
        let mut rest = text;
        loop {
            rest = rest.trim_start_matches(|character: char| character.is_whitespace() || character == ',');
            if rest.is_empty() && !rules.is_empty() {
                return Ok(MappingRules(rules));
            }

            let number = rules.len() + 1;
            let malformed = || {
                format!(
                    "DEFAULT or RULE:pattern/replacement/ as rule {number}, with commas between the rules"
                )
            };
            if let Some(after) = rest.strip_prefix("DEFAULT") {
                rules.push(Rule::Default);
                rest = after;
            } else {
                let (pattern, after) =
                    rest.strip_prefix("RULE:").and_then(split_at_slash).ok_or_else(malformed)?;
                let (replacement, after) = split_at_slash(after).ok_or_else(malformed)?;
                let change_case = match after.as_bytes().first() {
                    Some(b'L') => str::to_lowercase,
                    Some(b'U') => str::to_uppercase,
                    _ => str::to_owned,
                };
                let rule = Replacement::new(pattern, replacement, change_case);
                rules.push(Rule::Replace(Box::new(
                    rule.map_err(|why| format!("a valid rule {number}, but {why}"))?,
                )));
                rest = after.strip_prefix(['L', 'U']).unwrap_or(after);
            }
            if rest.trim_start().starts_with(|next| next != ',') {
                return Err(malformed());
            }
        }
    }
}

impl Replacement {
    fn new(pattern: &str, replacement: &str, change_case: fn(&str) -> String) -> Result<Replacement, String> {
        let parsed = java_pattern::parse(pattern)?;
        let whole =
            compile(&Hir::concat(vec![Hir::look(Look::Start), parsed.clone(), Hir::look(Look::End)]))?;
        let parts = parse_replacement(replacement, whole.get_nfa())?;
        Ok(Replacement { pattern: compile(&parsed)?, whole, parts, change_case })
    }

    /// Kafka 4.4 requires a match of the whole subject, and then replaces every match in it. So `(.*)` also replaces the empty end.
    /// Permissions belong to the resulting name, so this must not change with Kafka's later versions.
    fn apply(&self, subject: &str) -> Option<String> {
        if !self.whole.is_match(&mut self.whole.create_cache(), subject) {
            return None;
        }

        let mut cache = self.pattern.create_cache();
        let mut groups = self.pattern.create_captures();
        let mut principal = String::new();
        let mut copied_to = 0;
        let mut search_from = 0;
        while search_from <= subject.len() {
            self.pattern.search(&mut cache, &Input::new(subject).range(search_from..), &mut groups);
            let Some(found) = groups.get_match() else { break };
            principal.push_str(&subject[copied_to..found.start()]);
            self.expand(subject, &groups, &mut principal);
            copied_to = found.end();
            search_from = found.end();
            if found.is_empty() {
                search_from += subject[search_from..].chars().next().map_or(1, char::len_utf8);
            }
        }
        principal.push_str(&subject[copied_to..]);
        Some((self.change_case)(&principal))
    }

    fn expand(&self, subject: &str, groups: &Captures, out: &mut String) {
        for part in &self.parts {
            match part {
                Part::Text(character) => out.push(*character),
                Part::Group(number) => {
                    out.push_str(groups.get_group(*number).map_or("", |span| &subject[span.range()]))
                }
            }
        }
    }
}

fn compile(pattern: &Hir) -> Result<PikeVM, String> {
    let config = thompson::Config::new().nfa_size_limit(Some(PATTERN_MEMORY_MAX));
    let compiled = thompson::Compiler::new().configure(config).build_from_hir(pattern);
    compiled.and_then(PikeVM::new_from_nfa).map_err(|_| "its pattern is too complex".to_owned())
}

/// Splits at the first slash that no backslash escapes.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    text.split_once(|character| {
        let is_plain = !std::mem::take(&mut is_escaped);
        is_escaped = is_plain && character == '\\';
        is_plain && character == '/'
    })
}

fn parse_replacement(text: &str, pattern: &NFA) -> Result<Vec<Part>, String> {
    let groups = pattern.group_info();
    let last_group = groups.group_len(PatternID::ZERO) - 1;
    let invalid = || "a $ in its replacement names no group".to_owned();
    let mut parts = Vec::new();
    let mut rest = text.chars().peekable();
    while let Some(character) = rest.next() {
        let digit = rest.peek().and_then(|next| next.to_digit(10)).map(|digit| digit as usize);
        parts.push(match (character, digit) {
            ('\\', _) => Part::Text(rest.next().expect("a final backslash would have escaped the slash")),
            // Kafka keeps the reference to a missing group as text, if the pattern has any group.
            ('$', Some(number)) if number > last_group && last_group > 0 => Part::Text('$'),
            ('$', Some(number)) if number > last_group => return Err(invalid()),
            ('$', Some(_)) => {
                // A further digit belongs to the number only if that group exists.
                let mut number = 0;
                while let Some(digit) = rest.peek().and_then(|next| next.to_digit(10))
                    && 10 * number + digit as usize <= last_group
                {
                    number = 10 * number + digit as usize;
                    rest.next();
                }
                Part::Group(number)
            }
            ('$', None) => {
                rest.next_if_eq(&'{').ok_or_else(invalid)?;
                let name = String::from_iter(rest.by_ref().take_while(|next| *next != '}'));
                Part::Group(groups.to_index(PatternID::ZERO, &name).ok_or_else(invalid)?)
            }
            _ => Part::Text(character),
        });
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use quire_protocol::rng::SplitMix64;

    use super::*;

    fn map(rules: &str, subject: &str) -> Option<String> {
        rules.parse::<MappingRules>().expect(rules).apply(subject)
    }

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_applies() {
        let rules = "RULE:^CN=(.*?),OU=prod$/$1/,\n RULE:CN=([^,]*),OU=(\\w+)/$1@$2/L , DEFAULT,";
        for (subject, principal) in [
            ("CN=Billing,OU=prod", "Billing"),
            ("CN=Jörg,OU=Test", "jörg@test"),
            ("CN=billing,OU=test,O=shop", "CN=billing,OU=test,O=shop"),
        ] {
            assert_eq!(map(rules, subject).as_deref(), Some(principal));
        }
        assert_eq!(map("RULE:CN=(a)/$1/", "CN=a,O=b"), None);
    }

    #[test]
    fn replacements_are_read_as_in_kafka() {
        for (rule, principal) in [
            ("RULE:CN=(.*)/$1\\/x\\$/U", "A/B/X$"),
            ("RULE:CN=(a)\\/(?<last>b)/${last}$12$3$0/", "ba2$3CN=a/b"),
            ("RULE:(.*)/$1@x/", "CN=a/b@x@x"),
            ("RULE:^(.*)$/$1@x/", "CN=a/b@x"),
            ("RULE:CN=(x)?(.+)/$1$2/", "a/b"),
        ] {
            assert_eq!(map(rule, "CN=a/b").as_deref(), Some(principal), "{rule}");
        }
    }

    #[test]
    fn patterns_count_characters() {
        for (rule, principal) in [
            ("RULE:CN=(.{4}).*/$1/", "jörg"),
            ("RULE:CN=(\\p{L}{1,255})[\\w-.]*/$1/", "jörg"),
            ("RULE:(.*?)/$1_/", "_C_N_=_j_ö_r_g_._b_"),
        ] {
            assert_eq!(map(rule, "CN=jörg.b").as_deref(), Some(principal), "{rule}");
        }
    }

    #[test]
    fn a_malformed_rule_is_named() {
        for rules in [
            "DEFAULT,RULE:a/b",
            "DEFAULT,DEFAULTS",
            "DEFAULT,RULE:a/b/X",
            "DEFAULT,RULE:(/b/",
            "DEFAULT,RULE:a/$1/",
        ] {
            assert!(rules.parse::<MappingRules>().expect_err(rules).contains("rule 2"), "{rules}");
        }
        assert!(" , ".parse::<MappingRules>().is_err());
    }

    #[test]
    fn random_rules_are_refused_or_applied() {
        let pieces =
            ["RULE:", "DEFAULT", "/", "/", "\\", ",", "(", ")", ".*", "$", "1", "{", "}", "L", "ö", "?", " "];
        let mut random = SplitMix64::new(1);
        let mut applied = 0;
        for _ in 0..20_000 {
            let rest = (0..random.below(9)).map(|_| pieces[random.below(pieces.len() as u64) as usize]);
            let text = String::from_iter(["RULE:"].into_iter().chain(rest));
            applied +=
                usize::from(text.parse::<MappingRules>().is_ok_and(|rules| rules.apply("ö").is_some()));
        }
        assert!(applied > 0);
    }
}
