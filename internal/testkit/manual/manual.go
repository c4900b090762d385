// Package manual gives tests the commands of the manual, and checks the output that it shows for them.
//
// A block marked "output" shows the result of the last block marked "sh" above it. A test in tests/rules
// requires a call of [Find], with literal arguments, for each such pair.
package manual

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
)

// Block is a code block of a page.
type Block struct {
	Language string
	Text     string // ends with a newline
	Output   string // of a block of commands; empty if the page shows none
}

// Step is a block that a test follows.
type Step struct {
	Block
	t       testing.TB
	page    string
	checked atomic.Bool
	silent  bool // see WithoutOutput
}

// Find returns the only block that contains words on a page such as "guide/backup.md". The words "HEADING > WORDS"
// limit the search to the text between that heading and the next. If the page shows the block's output, the test
// fails unless it calls [Step.Check].
func Find(t testing.TB, page, words string) *Step {
	t.Helper()
	block, err := Lookup(page, words)
	if err != nil {
		t.Fatal(err)
	}
	s := &Step{Block: block, t: t, page: page}
	t.Cleanup(func() {
		if s.Output != "" && !s.checked.Load() && !t.Failed() {
			t.Errorf("docs/%s: the output of this block was not checked:\n%s", page, s.Text)
		}
	})
	return s
}

// WithoutOutput declares that the page shows no output for s, so that [Step.Check] accepts any. It fails the test
// if the page does show some.
func (s *Step) WithoutOutput() *Step {
	s.t.Helper()
	if s.Output != "" {
		s.t.Fatalf("docs/%s shows the output of this block:\n%s", s.page, s.Text)
	}
	s.silent = true
	return s
}

// Check fails the test unless output is what the page shows, as defined by [Match].
func (s *Step) Check(output string) {
	s.t.Helper()
	s.checked.Store(true)
	if s.silent {
		return
	}
	if err := Match(s.Output, output); err != nil {
		s.t.Errorf("docs/%s:\n%s%v", s.page, s.Text, err)
	}
}

// Lookup is [Find] for programs other than tests.
func Lookup(page, words string) (Block, error) {
	text, err := read(page)
	if err != nil {
		return Block{}, err
	}
	if heading, rest, ok := strings.Cut(words, " > "); ok {
		_, text, _ = strings.Cut(text, "# "+heading+"\n")
		text, _, _ = strings.Cut(text, "\n##")
		words = rest
	}
	blocks, err := Blocks(text)
	if err != nil {
		return Block{}, fmt.Errorf("docs/%s: %w", page, err)
	}
	var found []Block
	for _, b := range blocks {
		if strings.Contains(b.Text, words) {
			found = append(found, b)
		}
	}
	if len(found) != 1 {
		return Block{}, fmt.Errorf("docs/%s has %d blocks with %q, want one", page, len(found), words)
	}
	return found[0], nil
}

// Blocks returns the code blocks of a page, without the indentation that they have in a list.
func Blocks(markdown string) (all []Block, _ error) {
	fenced := regexp.MustCompile("(?ms)^( *)```(\\w*)\n(.*?)^ *```$")
	for _, m := range fenced.FindAllStringSubmatch(markdown, -1) {
		text := strings.ReplaceAll("\n"+m[3], "\n"+m[1], "\n")[1:]
		switch last := len(all) - 1; {
		case m[2] != "output":
			all = append(all, Block{Language: m[2], Text: text})
		case last < 0 || all[last].Language != "sh" || all[last].Output != "":
			return nil, fmt.Errorf("this output follows no block of commands:\n%s", text)
		default:
			all[last].Output = text
		}
	}
	return all, nil
}

func read(page string) (string, error) {
	start, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for dir := start; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			text, err := os.ReadFile(filepath.Join(dir, "docs", page))
			return string(text), err
		}
	}
	return "", fmt.Errorf("find the manual: %s is not in the module", start)
}
