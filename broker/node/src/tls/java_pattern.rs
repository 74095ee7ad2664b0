//! A recursive-descent parser for the syntax of `java.util.regex.Pattern`. The `regex-syntax` crate gives much of it another meaning:
//!
//! | Java | the crate |
//! |---|---|
//! | `.` and classes match characters, while `\w`, `\d`, `\s` and `(?i)` cover only ASCII | has one switch for both |
//! | the hyphen in `[\w-.]` is a character, and so are `--`, `~~` and `[:alpha:]` in a class | rejects it; has operators and names |
//! | `\p{Alpha}` covers only ASCII | covers Unicode |
//! | `\Q…\E` quotes text, and `\h` and `\v` are classes | has no quotes and no such classes |
//!
//! Look-around, back references, atomic groups and possessive quantifiers need backtracking, and are refused. `\b` covers only
//! ASCII, as in Java 19 and later.

use regex_syntax::hir::{Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Look, Repetition};

/// Limits the recursion of the parser and of the compiler.
const DEPTH_MAX: usize = 50;

/// Java's named classes in the crate's syntax: the name, the members, and the members with the flag `U`.
const POSIX_CLASSES: [(&str, &str, &str); 13] = [
    ("ASCII", r"\x00-\x7f", r"\x00-\x7f"),
    ("Alnum", "a-zA-Z0-9", r"\p{Alphabetic}\p{Nd}"),
    ("Alpha", "a-zA-Z", r"\p{Alphabetic}"),
    ("Blank", r" \t", r"\p{Zs}\t"),
    ("Cntrl", r"\x00-\x1f\x7f", r"\p{Cc}"),
    ("Digit", "0-9", r"\p{Nd}"),
    ("Graph", "!-~", r"[^\p{White_Space}\p{Cc}\p{Cn}]"),
    ("Lower", "a-z", r"\p{Lowercase}"),
    ("Print", " -~", r"[^\p{Zl}\p{Zp}\p{Cc}\p{Cn}]"),
    ("Punct", "[:punct:]", r"\p{P}"),
    ("Space", r" \t-\r", r"\p{White_Space}"),
    ("Upper", "A-Z", r"\p{Uppercase}"),
    ("XDigit", "0-9a-fA-F", r"\p{Nd}\p{Hex_Digit}"),
];
const UNICODE_WORD: &str = r"\p{Alphabetic}\p{M}\p{Nd}\p{Pc}\p{Join_Control}";
const HORIZONTAL_SPACE: &str = r"\t\x{180e}\p{Zs}";
const VERTICAL_SPACE: &str = r"\n-\r\x85\x{2028}\x{2029}";
const LINE_ENDS: &str = r"\n\r\x85\x{2028}\x{2029}";

type Parsed<T> = Result<T, String>;

struct Parser<'a> {
    rest: &'a str,
    /// The letters of the flags that are on, as in `(?i)`.
    flags: String,
    /// The name of each group so far.
    groups: Vec<Option<&'a str>>,
    depth: usize,
}

/// The meaning of an escape, or of a member of a class.
enum Item {
    Character(char),
    Class(ClassUnicode),
}

/// Parses a pattern. The error says what is wrong with it.
pub(super) fn parse(pattern: &str) -> Parsed<Hir> {
    let pattern = expand_quotes(pattern);
    let mut parser = Parser { rest: &pattern, flags: String::new(), groups: Vec::new(), depth: 0 };
    let parsed = parser.alternatives()?;
    if !parser.rest.is_empty() {
        return Err("a ) closes no group".into());
    }
    Ok(parsed)
}

/// Replaces the text between `\Q` and `\E` with escapes.
fn expand_quotes(mut rest: &str) -> String {
    let mut expanded = String::new();
    while let Some((before, escaped)) = rest.split_once('\\') {
        expanded.push_str(before);
        if let Some(after) = escaped.strip_prefix('Q') {
            let quoted;
            (quoted, rest) = after.split_once(r"\E").unwrap_or((after, ""));
            expanded.extend(quoted.chars().map(|literal| format!(r"\x{{{:x}}}", u32::from(literal))));
        } else {
            let letter;
            (letter, rest) = escaped.split_at(escaped.chars().next().map_or(0, char::len_utf8));
            expanded.extend(["\\", letter]);
        }
    }
    expanded + rest
}

impl<'a> Parser<'a> {
    fn alternatives(&mut self) -> Parsed<Hir> {
        let mut alternatives = Vec::new();
        loop {
            let mut sequence = Vec::new();
            while self.peek().is_some_and(|next| next != '|' && next != ')') {
                if let Some(atom) = self.atom()? {
                    sequence.push(self.quantify(atom)?);
                }
            }
            alternatives.push(Hir::concat(sequence));
            if !self.skip("|") {
                return Ok(Hir::alternation(alternatives));
            }
        }
    }

    /// Returns `None` for a group that only sets flags.
    fn atom(&mut self) -> Parsed<Option<Hir>> {
        let look = |look| Ok(Some(Hir::look(look)));
        let class = match self.next_char()? {
            '(' => return self.nested(Self::group),
            '^' => return look(if self.has_flag('m') { Look::StartLF } else { Look::Start }),
            '$' => return look(if self.has_flag('m') { Look::EndLF } else { Look::End }),
            '\\' if self.skip("A") => return look(Look::Start),
            '\\' if self.skip("z") || self.skip("Z") => return look(Look::End),
            '\\' if !self.has_flag('U') && self.skip("b") => return look(Look::WordAscii),
            '\\' if !self.has_flag('U') && self.skip("B") => return look(Look::WordAsciiNegate),
            '\\' => match self.escape()? {
                Item::Character(literal) => self.range(literal, literal),
                Item::Class(class) => class,
            },
            '[' => self.nested(Self::class)?,
            '.' if self.has_flag('s') => negated(ClassUnicode::empty()),
            '.' => negated(class_of(if self.has_flag('d') { r"\n" } else { LINE_ENDS })?),
            quantifier @ ('*' | '+' | '?' | '{') => return Err(format!("a {quantifier} repeats nothing")),
            literal => self.range(literal, literal),
        };
        Ok(Some(Hir::class(Class::Unicode(class))))
    }

    /// Applies the quantifier that follows `atom`, if there is one.
    fn quantify(&mut self, atom: Hir) -> Parsed<Hir> {
        let Some(quantifier @ ('*' | '+' | '?' | '{')) = self.peek() else { return Ok(atom) };
        self.next_char()?;
        let (min, max) = match quantifier {
            '*' => (0, None),
            '+' => (1, None),
            '?' => (0, Some(1)),
            _ => parse_count(self.read_until('}')?).ok_or("a count in braces is invalid")?,
        };
        if self.peek() == Some('+') {
            return Err("possessive quantifiers are not supported".into());
        }
        Ok(Hir::repetition(Repetition { min, max, greedy: !self.skip("?"), sub: Box::new(atom) }))
    }

    /// Parses a group after its `(`.
    fn group(&mut self) -> Parsed<Option<Hir>> {
        if ["?=", "?!", "?<=", "?<!", "?>"].iter().any(|opening| self.rest.starts_with(opening)) {
            return Err("look-around and atomic groups are not supported".into());
        }

        let outer_flags = self.flags.clone();
        let mut capture = None;
        // Java lacks the form with P, but the configurations of earlier releases may have it.
        if self.skip("?<") || self.skip("?P<") {
            let name = self.read_until('>')?;
            if name.is_empty() || self.groups.contains(&Some(name)) {
                return Err("the name of a group is empty or used twice".into());
            }
            self.groups.push(Some(name));
            capture = Some((self.groups.len() as u32, Some(name.into())));
        } else if self.skip("?") {
            // Flags without a colon apply until the enclosing group ends.
            if self.set_flags()? == ')' {
                return Ok(None);
            }
        } else {
            self.groups.push(None);
            capture = Some((self.groups.len() as u32, None));
        }

        let inner = self.alternatives()?;
        if !self.skip(")") {
            return Err("a group is not closed".into());
        }
        self.flags = outer_flags;
        Ok(Some(match capture {
            Some((index, name)) => Hir::capture(Capture { index, name, sub: Box::new(inner) }),
            None => inner,
        }))
    }

    /// Parses flags such as `i-s`, and returns the character that ends them.
    fn set_flags(&mut self) -> Parsed<char> {
        let mut turns_on = true;
        loop {
            match self.next_char()? {
                end @ (':' | ')') => return Ok(end),
                '-' if turns_on => turns_on = false,
                letter @ ('d' | 'i' | 'm' | 's' | 'u' | 'x' | 'U') => {
                    let letters = if letter == 'U' { ['U', 'u'] } else { [letter; 2] };
                    self.flags.retain(|flag| !letters.contains(&flag));
                    if turns_on {
                        self.flags.extend(letters);
                    }
                }
                other => return Err(format!("the flag {other} is not supported")),
            }
        }
    }

    /// Parses a class after its `[`: unions of members, with `&&` between them. A `^` negates the whole intersection.
    fn class(&mut self) -> Parsed<ClassUnicode> {
        let is_negated = self.skip("^");
        if self.rest.starts_with("&&") {
            return Err("a && in a class lacks its left operand".into());
        }
        let mut class = self.class_union()?;
        while self.skip("&&") {
            // Java's result for a missing operand depends on the order of the other members.
            if matches!(self.peek(), Some(']' | '&')) {
                return Err("a && in a class lacks its right operand".into());
            }
            class.intersect(&self.class_union()?);
        }
        self.next_char()?;
        Ok(if is_negated { negated(class) } else { class })
    }

    /// Parses members up to a `]` or `&&`. A `]` in the first position is a character.
    fn class_union(&mut self) -> Parsed<ClassUnicode> {
        let mut union = self.class_member()?;
        while self.peek() != Some(']') && !self.rest.starts_with("&&") {
            union.union(&self.class_member()?);
        }
        Ok(union)
    }

    fn class_member(&mut self) -> Parsed<ClassUnicode> {
        let first = match self.class_item()? {
            Item::Class(class) => return Ok(class),
            Item::Character(first) => first,
        };
        if self.peek() != Some('-') || self.rest[1..].starts_with(['[', ']']) {
            return Ok(self.range(first, first));
        }
        self.next_char()?;
        match self.class_item()? {
            Item::Character(last) if first <= last => Ok(self.range(first, last)),
            _ => Err("a range in a class is invalid".into()),
        }
    }

    fn class_item(&mut self) -> Parsed<Item> {
        self.peek().ok_or("a class is not closed")?;
        match self.next_char()? {
            '[' => self.nested(Self::class).map(Item::Class),
            '\\' => self.escape(),
            literal => Ok(Item::Character(literal)),
        }
    }

    /// Parses an escape after its backslash.
    fn escape(&mut self) -> Parsed<Item> {
        let letter = self.next_char()?;
        let class = match letter {
            'd' | 'D' => self.named_class("Digit")?,
            's' | 'S' => self.named_class("Space")?,
            'w' | 'W' => class_of(if self.has_flag('U') { UNICODE_WORD } else { "a-zA-Z0-9_" })?,
            'h' | 'H' => class_of(HORIZONTAL_SPACE)?,
            'v' | 'V' => class_of(VERTICAL_SPACE)?,
            'p' | 'P' => {
                let name = self.read_argument(1)?;
                self.named_class(name)?
            }
            _ => return self.escaped_character(letter).map(Item::Character),
        };
        Ok(Item::Class(if letter.is_ascii_uppercase() { negated(class) } else { class }))
    }

    fn escaped_character(&mut self, letter: char) -> Parsed<char> {
        let code = match letter {
            'a' => Some(0x07),
            'e' => Some(0x1b),
            'f' => Some(0x0c),
            'n' => Some(0x0a),
            'r' => Some(0x0d),
            't' => Some(0x09),
            'c' => Some(u32::from(self.next_char()?) ^ 0x40),
            'x' => u32::from_str_radix(self.read_argument(2)?, 16).ok(),
            'u' => u32::from_str_radix(self.read_argument(4)?, 16).ok(),
            '0' => {
                let digits_max = if self.rest.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
                let digits = self.rest.chars().take(digits_max).take_while(|next| next.is_digit(8)).count();
                u32::from_str_radix(self.read_argument(digits)?, 8).ok()
            }
            '1'..='9' | 'k' => return Err("back references are not supported".into()),
            _ if letter.is_ascii_alphabetic() => return Err(format!(r"\{letter} is not supported here")),
            literal => Some(literal.into()),
        };
        code.and_then(char::from_u32).ok_or_else(|| format!(r"the code after \{letter} is invalid"))
    }

    /// Returns the class `\p{name}`.
    fn named_class(&self, name: &str) -> Parsed<ClassUnicode> {
        let property = name.strip_prefix("Is");
        let is_unicode = property.is_some() || self.has_flag('U');
        let name = match property.unwrap_or(name) {
            // With the flag `i`, a class of one case covers all cases.
            "Lower" | "Upper" if self.has_flag('i') && !is_unicode => "Alpha",
            "Lower" | "Upper" | "Lowercase" | "Uppercase" if self.has_flag('i') => "Cased",
            "Ll" | "Lu" | "Lt" if self.has_flag('i') => "LC",
            name => name,
        };
        let members = match POSIX_CLASSES.iter().find(|(known, ..)| *known == name) {
            Some((_, _, unicode)) if is_unicode => (*unicode).to_owned(),
            Some((_, ascii, _)) => (*ascii).to_owned(),
            None => format!(r"\p{{{name}}}"),
        };
        class_of(&members).map_err(|_| format!("the class {name} is not supported"))
    }

    /// Returns the characters from `first` to `last`, and their other cases if the flags ask for them.
    fn range(&self, first: char, last: char) -> ClassUnicode {
        let mut class = ClassUnicode::new([ClassUnicodeRange::new(first, last)]);
        if self.has_flag('i') && self.has_flag('u') {
            class.case_fold_simple();
        } else if self.has_flag('i') {
            let letters = (first..=last.min('z')).filter(char::is_ascii_alphabetic);
            let cases = letters.flat_map(|letter| [letter.to_ascii_lowercase(), letter.to_ascii_uppercase()]);
            class.union(&ClassUnicode::new(cases.map(|letter| ClassUnicodeRange::new(letter, letter))));
        }
        class
    }

    fn nested<T>(&mut self, parse: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.depth == DEPTH_MAX {
            return Err("its pattern is nested too deeply".into());
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn has_flag(&self, letter: char) -> bool {
        self.flags.contains(letter)
    }

    /// Returns the next character. With the flag `x`, it first skips white space and comments.
    fn peek(&mut self) -> Option<char> {
        while self.has_flag('x') {
            self.rest = self.rest.trim_ascii_start();
            let Some(comment) = self.rest.strip_prefix('#') else { break };
            self.rest = comment.trim_start_matches(|next| next != '\n');
        }
        self.rest.chars().next()
    }

    fn next_char(&mut self) -> Parsed<char> {
        let next = self.rest.chars().next().ok_or("its pattern ends too early")?;
        self.rest = &self.rest[next.len_utf8()..];
        Ok(next)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    fn read_until(&mut self, end: char) -> Parsed<&'a str> {
        let (text, rest) = self.rest.split_once(end).ok_or_else(|| format!("a {end} is missing"))?;
        self.rest = rest;
        Ok(text)
    }

    /// Reads an escape's argument: text in braces, or else `width` bytes.
    fn read_argument(&mut self, width: usize) -> Parsed<&'a str> {
        if self.skip("{") {
            return self.read_until('}');
        }
        let (argument, rest) = self.rest.split_at_checked(width).ok_or("an escape is incomplete")?;
        self.rest = rest;
        Ok(argument)
    }
}

/// Parses `n`, `n,` or `n,m`.
fn parse_count(text: &str) -> Option<(u32, Option<u32>)> {
    let (min, max) = text.split_once(',').unwrap_or((text, text));
    let min = min.parse().ok()?;
    if max.is_empty() {
        return Some((min, None));
    }
    let max = max.parse().ok()?;
    (min <= max).then_some((min, Some(max)))
}

/// Returns the class of `members`, which have the crate's syntax.
fn class_of(members: &str) -> Parsed<ClassUnicode> {
    // The members are negated twice, because the crate turns a class of one character into a literal.
    match regex_syntax::parse(&format!("[^{members}]")).map(Hir::into_kind) {
        Ok(HirKind::Class(Class::Unicode(others))) => Ok(negated(others)),
        _ => Err(format!("{members} is no class")),
    }
}

fn negated(mut class: ClassUnicode) -> ClassUnicode {
    class.negate();
    class
}

#[cfg(test)]
mod tests {
    use regex_automata::nfa::thompson::Compiler;
    use regex_automata::nfa::thompson::pikevm::PikeVM;

    use super::*;

    fn matches(pattern: &str, text: &str) -> bool {
        let whole =
            Hir::concat(vec![Hir::look(Look::Start), parse(pattern).expect(pattern), Hir::look(Look::End)]);
        let matcher = Compiler::new().build_from_hir(&whole).and_then(PikeVM::new_from_nfa).expect(pattern);
        matcher.is_match(&mut matcher.create_cache(), text)
    }

    /// Java 17 gives the same results.
    #[test]
    fn patterns_have_the_meaning_that_java_gives_them() {
        for (pattern, matching, other) in [
            (r"[\w-.]+", "a-b.c", "ä"),
            (r"\p{L}+", "jörg", "j1"),
            (r"[äö]", "ö", "ü"),
            (r".{4}", "jörg", "jör"),
            (r"[^,]\W", "öä", "öa"),
            (r"\d\s", "1 ", "٣ "),
            (r"(?U)\w\d", "ä٣", "-1"),
            (r"\p{Alpha}\p{IsAlphabetic}", "aä", "ää"),
            (r"\p{IsLatin}\p{sc=Greek}\PL", "äλ1", "λλ1"),
            (r"(?i)kä", "Kä", "KÄ"),
            (r"(?i)[j-l]", "K", "\u{212a}"),
            (r"(?iu)ä", "Ä", "a"),
            (r"(?i)[^a]\p{Lu}", "bä", "Aä"),
            (r"(a(?i)b)c", "aBc", "aBC"),
            (r"[a-z&&[^b]]", "a", "b"),
            (r"[^a[b]]", "c", "b"),
            (r"[]a-]+", "]-", "b"),
            (r"[[:alpha:]]", ":", "b"),
            (r"[+--~~]", ",", "a"),
            (r"\Qa.\E+\<", "a..<", "ab<"),
            (r"\x41\u00e4\x{e4}\0101\h", "AääA ", "AääA\n"),
            (r"(?x) a b+ # text", "abb", "a b"),
            (r".", "a", "\r"),
        ] {
            assert_eq!((matches(pattern, matching), matches(pattern, other)), (true, false), "{pattern}");
        }
    }

    #[test]
    fn invalid_patterns_and_those_that_need_backtracking_are_refused() {
        let invalid =
            ["(", ")", "[a", "[]", "*", "a{", "a{2,1}", "[b-a]", r"[a-\w]", r"\p{Nothing}", r"\y", "\\"];
        let backtracking = ["(?=a)", "(?<!a)", "(?>a)", "a*+", r"(a)\1"];
        for pattern in invalid.into_iter().chain(backtracking).chain([&*"(".repeat(100_000)]) {
            assert!(parse(pattern).is_err(), "{pattern}");
        }
    }
}
