//! The parts of a Markdown file that can be checked, each with its line number.

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

use super::transcripts::script::LANGUAGE;

#[derive(Default)]
pub struct Page {
    /// The destinations of links and images.
    pub links: Vec<(usize, String)>,
    pub inline_code: Vec<(usize, String)>,
    /// The lines of code blocks other than transcripts. One that ends in a backslash is joined with the next.
    pub block_lines: Vec<(usize, String)>,
    /// The headings' anchors, as GitHub makes them.
    pub anchors: Vec<String>,
}

impl Page {
    pub fn parse(source: &str) -> Self {
        let mut page = Self::default();
        let starts: Vec<_> = source.match_indices('\n').map(|(offset, _)| offset + 1).collect();
        // The text since the latest heading or code block began, and the line of its first part.
        let (mut text, mut first_line) = (String::new(), 0);
        let mut is_transcript = false;
        for (event, range) in Parser::new_ext(source, Options::ENABLE_TABLES).into_offset_iter() {
            let line = 1 + starts.partition_point(|&start| start <= range.start);
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push((line, dest_url.to_string()));
                }
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Start(Tag::CodeBlock(kind)) => {
                    is_transcript = kind == CodeBlockKind::Fenced(LANGUAGE.into());
                    text.clear();
                }
                Event::Text(part) => {
                    if text.is_empty() {
                        first_line = line;
                    }
                    text.push_str(&part);
                }
                Event::Code(code) => {
                    text.push_str(&code);
                    page.inline_code.push((line, code.to_string()));
                }
                Event::End(TagEnd::Heading(_)) => page.add_heading(&text),
                Event::End(TagEnd::CodeBlock) if !is_transcript => {
                    page.add_block(first_line, &text)
                }
                _ => {}
            }
        }
        page
    }

    fn add_heading(&mut self, title: &str) {
        let mut base = title.to_lowercase().replace(' ', "-");
        base.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        let (mut anchor, mut repeats) = (base.clone(), 0);
        while self.anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
        self.anchors.push(anchor);
    }

    fn add_block(&mut self, first_line: usize, block: &str) {
        let mut continues = false;
        for (line, text) in (first_line..).zip(block.lines()) {
            let part = text.trim_end_matches('\\');
            match self.block_lines.last_mut() {
                Some((_, previous)) if continues => previous.push_str(part),
                _ => self.block_lines.push((line, part.to_owned())),
            }
            continues = text.ends_with('\\');
        }
    }
}
