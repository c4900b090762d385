package rules

import (
	"go/ast"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// retiredWords matches the project-specific words that the glossary in CONTRIBUTING.md replaces.
const retiredWords = `mend(s|ed|ing)?|keepers?|seats?|lends?|lenders?|foretells?|foretold|deposed|verbs?|whoever|somebody`

// retiredInNames matches further words that prose may need, but that make a name vague.
const retiredInNames = `whom?|nobodys?|anybody|everybody|tells?|(un)?told|says?|said|doors?|room|landmarks?|patience|anew`

// TestRetiredWords keeps the retired words out of the manual. Released names and messages can
// still be quoted as code.
func TestRetiredWords(t *testing.T) {
	t.Parallel()
	code := regexp.MustCompile("(?s)```.*?```|`[^`]*`")
	retired := regexp.MustCompile(`(?i)\b(` + retiredWords + `)\b`)
	for _, name := range pages(t) {
		for _, word := range retired.FindAllString(code.ReplaceAllString(read(t, name), ""), -1) {
			t.Errorf("%s uses the retired word %q; see the glossary in CONTRIBUTING.md", name, word)
		}
	}
}

// TestTestNamesAvoidRetiredWords checks the names of tests and of the other top-level
// declarations in test files, and literal subtest names and failure messages. Those literals must
// also name their subject instead of beginning with "it".
func TestTestNamesAvoidRetiredWords(t *testing.T) {
	t.Parallel()
	check := newNameCheck(t)
	// Lower case only, so that a message can name a released identifier such as Lend.
	retired := regexp.MustCompile(`\b(` + retiredWords + `|told|tells|nobody|anew)\b`)
	for _, s := range sources(t) {
		if !s.test {
			continue
		}
		for _, id := range declaredNames(s.file) {
			if word := check.retiredWord(id.Name); word != "" {
				t.Errorf("%s: %s uses the retired word %q; see the glossary in CONTRIBUTING.md", s.at(id), id.Name, word)
			}
		}
		for _, text := range subtestNamesAndMessages(s.file) {
			if word := retired.FindString(text.Value); word != "" {
				t.Errorf("%s: %s uses the retired word %q; see the glossary in CONTRIBUTING.md", s.at(text), text.Value, word)
			}
			if strings.HasPrefix(strings.ToLower(text.Value[1:]), "it ") { // after the opening quote
				t.Errorf(`%s: %s begins with "it"; name the subject`, s.at(text), text.Value)
			}
		}
	}
}

func TestNameCheckFindsRetiredWordsOutsideReleasedIdentifiers(t *testing.T) {
	t.Parallel()
	check := newNameCheck(t)
	for name, want := range map[string]string{
		"TestWhoIsLeftAloneWaits":      "Who",
		"TestASeatIsTaken":             "Seat",
		"TestTLSMendsRecords":          "Mends",
		"TestMendRecordTellsTheCause":  "Tells",
		"seat":                         "seat",
		"errDeposed":                   "Deposed",
		"TestWholeCalendarIsAmended":   "",
		"TestMendRecordKeepsTheLength": "",
		"ExampleSeat_Take":             "",
	} {
		if got := check.retiredWord(name); got != want {
			t.Errorf("the retired word in %s is %q, want %q", name, got, want)
		}
	}
}

// nameCheck finds retired words in Go names.
type nameCheck struct {
	word, retired *regexp.Regexp
	released      map[string]bool // the exported identifiers of all releases
}

func newNameCheck(t *testing.T) nameCheck {
	t.Helper()
	c := nameCheck{
		word:     regexp.MustCompile(`[A-Z]?[a-z]+|[^a-z]`),
		retired:  regexp.MustCompile(`(?i)^(` + retiredWords + `|` + retiredInNames + `)$`),
		released: make(map[string]bool),
	}
	listings, err := filepath.Glob(filepath.Join(root, "tests/compat/testdata/*/api.txt"))
	if err != nil {
		t.Fatal(err)
	}
	exported := regexp.MustCompile(`\b[A-Z]\w*`)
	for _, listing := range listings {
		for _, id := range exported.FindAllString(read(t, strings.TrimPrefix(listing, filepath.Clean(root))), -1) {
			c.released[id] = true
		}
	}
	return c
}

// retiredWord returns the first retired word in name, or "". A name may be a released identifier,
// as the method of a test double must be. It may contain one only if that has several words, such
// as MendRecord, because Seat or Room would allow the retired word everywhere.
func (c nameCheck) retiredWord(name string) string {
	if c.released[name] || strings.HasPrefix(name, "Example") { // go vet checks the names of examples
		return ""
	}
	words := c.word.FindAllString(name, -1)
	allowed := 0 // the words before this index belong to released identifiers
	for i, word := range words {
		for end := i + 2; end <= len(words); end++ {
			if c.released[strings.Join(words[i:end], "")] {
				allowed = max(allowed, end)
			}
		}
		if i >= allowed && c.retired.MatchString(word) {
			return word
		}
	}
	return ""
}

// declaredNames returns the names of a file's top-level declarations, including methods.
func declaredNames(file *ast.File) (names []*ast.Ident) {
	for _, decl := range file.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			names = append(names, decl.Name)
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				switch spec := spec.(type) {
				case *ast.TypeSpec:
					names = append(names, spec.Name)
				case *ast.ValueSpec:
					names = append(names, spec.Names...)
				}
			}
		}
	}
	return names
}

// subtestNamesAndMessages returns the literals that are the first argument of a method such as
// t.Run or t.Errorf.
func subtestNamesAndMessages(file *ast.File) (texts []*ast.BasicLit) {
	methods := []string{"Run", "Error", "Errorf", "Fatal", "Fatalf", "failf"}
	for n := range ast.Preorder(file) {
		if call, ok := n.(*ast.CallExpr); ok && len(call.Args) > 0 {
			method, isMethod := call.Fun.(*ast.SelectorExpr)
			if text, ok := call.Args[0].(*ast.BasicLit); ok && isMethod && slices.Contains(methods, method.Sel.Name) {
				texts = append(texts, text)
			}
		}
	}
	return texts
}
