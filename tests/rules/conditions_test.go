package rules

import (
	"go/ast"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// conditions returns the beginning of each sentence of a page that starts with If, up to its first comma.
func conditions(markdown string) (all []string) {
	text := regexp.MustCompile("(?s)```.*?```").ReplaceAllString(markdown, "")
	text = regexp.MustCompile(`\[[^]]*\]\(#if-[^)]*\)|\]\([^)]*\)|[[*]`).ReplaceAllString(text, "") // a link to such a heading is no step
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		words := strings.Join(strings.Fields(paragraph), " ")
		for _, m := range regexp.MustCompile(`\b(If .*?)(?:[,.:](?: |$)|$)`).FindAllStringSubmatch(words, -1) {
			all = append(all, m[1])
		}
	}
	return all
}

// definesAndCalls reports whether a Python or shell script has a function, and a line that calls it.
func definesAndCalls(script, function string) bool {
	name := regexp.QuoteMeta(function)
	return regexp.MustCompile(`(?m)^(def )?`+name+`\(`).MatchString(script) && regexp.MustCompile(`(?m)^[ \t]+`+name+`\b`).MatchString(script)
}

// TestEachConditionalStepNamesItsTest keeps the branches of the most used procedures from going untried.
func TestEachConditionalStepNamesItsTest(t *testing.T) {
	t.Parallel()
	const list = "tests/rules/testdata/conditions.txt"
	exists := make(map[string]bool)
	for _, s := range sources(t) {
		s.functions(func(f *ast.FuncDecl) { exists[f.Name.Name] = true })
	}
	var unlisted []string
	for _, page := range []string{"README.md", "docs/guide/moving.md", "docs/guide/runbooks.md"} {
		for _, condition := range conditions(read(t, page)) {
			unlisted = append(unlisted, page+" | "+condition)
		}
	}
	for line := range strings.Lines(read(t, list)) {
		cut := strings.LastIndex(line, " | ")
		if cut < 0 || strings.HasPrefix(line, "#") {
			continue
		}
		step, test := line[:cut], strings.TrimSpace(line[cut+len(" | "):])
		if script, function, ok := strings.Cut(test, "#"); ok {
			exists[test] = definesAndCalls(read(t, script), function)
		}
		if !exists[test] && !strings.HasPrefix(test, "untested: ") {
			t.Errorf("%s: there is no %s", list, test)
		}
		if i := slices.Index(unlisted, step); i >= 0 {
			unlisted = slices.Delete(unlisted, i, i+1)
		} else {
			t.Errorf("%s lists a step that the page lacks: %s", list, step)
		}
	}
	for _, step := range unlisted {
		t.Errorf("%s lacks the line: %s | TEST", list, step)
	}
}
