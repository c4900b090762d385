package rules

import (
	"cmp"
	"fmt"
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/config"
)

// TestReadmeCommandsAreRun checks that .ci/run runs each command of the README verbatim. The listed
// exceptions are run in another form.
func TestReadmeCommandsAreRun(t *testing.T) {
	t.Parallel()
	exceptions := []string{
		".ci/run", // runs itself
		"go run ./examples/quickstart -db Data.fs", // .ci/run makes a Data.fs elsewhere
		"go run ./cmd/zeoraid serve",               // the interop tests run it at other addresses
		// .ci/run takes these two from the README.
		"go mod edit -replace github.com/zeoraid/raidstorage=../raidstorage &&",
		"go mod tidy",
	}
	ci := read(t, ".ci/run")
	commands := strings.Split(strings.Join(blocks(read(t, "README.md"), "sh"), "\n"), "\n")
	if len(commands) < 3 {
		t.Errorf("the README has %d commands only", len(commands))
	}
	for _, c := range commands {
		if !slices.Contains(exceptions, c) && !strings.Contains(ci, `section "`+c+`"`) {
			t.Errorf("the README lists the command %q, and .ci/run has no section of that name", c)
		}
	}
	for _, c := range []string{"go run ./examples/quickstart\n", `go run ./examples/quickstart -db "$work/Data.fs"`, "\ttests -skip \"$(full_only unit)\" ./...\n"} {
		if !strings.Contains(ci, c) {
			t.Errorf(".ci/run does not run %q", c)
		}
	}
}

// TestGoCodeIsQuoted checks that the Go code of the library guide is quoted from
// examples that the tests run. Indentation is ignored.
func TestGoCodeIsQuoted(t *testing.T) {
	t.Parallel()
	unindent := func(code string) string { return "\n" + strings.ReplaceAll(code, "\t", "") + "\n" }
	var examples string
	for _, s := range sources(t) {
		if strings.HasPrefix(s.name, "examples/") || strings.HasPrefix(filepath.Base(s.name), "example_") {
			examples += unindent(read(t, s.name))
		}
	}
	excerpts := blocks(read(t, "docs/guide/library.md"), "go")
	if len(excerpts) == 0 {
		t.Error("docs/guide/library.md has no Go code")
	}
	for _, excerpt := range excerpts {
		if !strings.Contains(examples, unindent(excerpt)) {
			t.Errorf("docs/guide/library.md has Go code that is not in its examples:\n%s", excerpt)
		}
	}
}

// TestReadmeHasAWholeProgram checks that a reader who pastes the README's Go code gets examples/first,
// which has a test, and which .ci/run runs in a module of its own.
func TestReadmeHasAWholeProgram(t *testing.T) {
	t.Parallel()
	_, body, _ := strings.Cut(strings.TrimSpace(read(t, "examples/first/main.go")), "\npackage main\n")
	if got := blocks(read(t, "README.md"), "go"); !slices.Equal(got, []string{"package main\n" + body}) {
		t.Errorf("the Go code of the README is not the whole of examples/first/main.go:\n%s", strings.Join(got, "\n"))
	}
}

// pages lists the pages of the manual.
func pages(t *testing.T) []string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(root, "docs", "*", "*.md"))
	if err != nil || len(found) < 5 {
		t.Fatalf("there are %d pages in docs (%v)", len(found), err)
	}
	names := []string{"README.md", "docs/README.md", "CHANGELOG.md", "internal/zeo/readahead/README.md"}
	for _, path := range found {
		names = append(names, "docs/"+filepath.Base(filepath.Dir(path))+"/"+filepath.Base(path))
	}
	return names
}

// TestLinks checks that all link targets exist, and that each page is reachable from the README or the index.
func TestLinks(t *testing.T) {
	t.Parallel()
	reached := make(map[string]bool)
	goCode := regexp.MustCompile("(?s)```go.*?```") // calls of generic functions look like links
	for _, name := range pages(t) {
		for _, part := range strings.Split(goCode.ReplaceAllString(read(t, name), ""), "](")[1:] {
			target, _, _ := strings.Cut(part, ")")
			file, anchor, _ := strings.Cut(target, "#")
			target = filepath.Join(filepath.Dir(name), cmp.Or(file, filepath.Base(name)))
			if _, err := os.Stat(filepath.Join(root, target)); err != nil {
				t.Errorf("%s: %v", name, err)
			} else if anchor != "" && !slices.Contains(anchors(read(t, target)), anchor) {
				t.Errorf("%s: %s has no heading for #%s", name, target, anchor)
			}
			reached[target] = reached[target] || name == "README.md" || name == "docs/README.md"
		}
	}
	for _, name := range pages(t) {
		if name != "README.md" && !reached[name] {
			t.Errorf("the index of the manual does not point to %s", name)
		}
	}
}

// anchors returns the link fragments that GitHub generates for the headings of a page.
func anchors(markdown string) (all []string) {
	punctuation := regexp.MustCompile(`[^\w -]`)
	for _, m := range regexp.MustCompile(`(?m)^#+ (.+)$`).FindAllStringSubmatch(markdown, -1) {
		all = append(all, strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return all
}

// TestConfigurationsOfThePages checks that each server configuration in the manual is valid as
// printed.
func TestConfigurationsOfThePages(t *testing.T) {
	t.Parallel()
	n := 0
	for _, name := range pages(t) {
		for _, text := range blocks(read(t, name), "xml") {
			if !strings.Contains(text, "<zeo>") {
				continue // a client configuration
			}
			n++
			text = strings.ReplaceAll(text, "/usr/local/lib/zeoraid", filepath.Join(root, "monitoring")) // where mail.sh comes from
			file := filepath.Join(t.TempDir(), "zeo.conf")
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			// zeoraid init writes a cluster's secret next to the file.
			if err := os.WriteFile(filepath.Join(filepath.Dir(file), "zeoraid.secret"), []byte(strings.Repeat("secret", 8)), 0o600); err != nil {
				t.Fatal(err)
			}
			if c, err := config.Load(file, config.Options{}); err != nil {
				t.Errorf("%s: %v\n%s", name, err, text)
			} else if len(c.Warnings) > 0 {
				t.Errorf("%s: %v\n%s", name, c.Warnings, text)
			}
		}
	}
	if n == 0 {
		t.Error("the pages have no example of a server's configuration")
	}
}

// TestKeysOfThePages checks that the reference names every server, storage and cluster key that has an effect.
func TestKeysOfThePages(t *testing.T) {
	t.Parallel()
	reference := read(t, "docs/reference/configuration.md")
	key := regexp.MustCompile(`\b(\w+)\((?:s, )?"([a-z][a-z0-9-]+)"`)
	readers := []string{"boolean", "bytes", "duration", "integer", "key", "optionalDirPath", "path", "read", "storagePath", "text"}
	n := 0
	for _, file := range []string{"build.go", "build_storage.go", "build_mirror.go", "build_backup.go", "build_cluster.go", "cluster_secret.go", "mirror.go"} {
		for _, m := range key.FindAllStringSubmatch(read(t, "internal/server/config/"+file), -1) {
			if !slices.Contains(readers, m[1]) {
				continue
			}
			if n++; !regexp.MustCompile("`" + m[2] + "[` ]").MatchString(reference) {
				t.Errorf("docs/reference/configuration.md does not name the key %s", m[2])
			}
		}
	}
	if n < 50 {
		t.Errorf("only %d keys were found", n)
	}
}

// TestTestsOfThePages checks that the tests named in the manual exist.
func TestTestsOfThePages(t *testing.T) {
	t.Parallel()
	all := make(map[string]bool)
	for _, s := range sources(t) {
		s.functions(func(f *ast.FuncDecl) { all[f.Name.Name] = true })
	}
	run := regexp.MustCompile("(?:-run |`)(Test[A-Z]\\w+)")
	n := 0
	for _, name := range pages(t) {
		for _, m := range run.FindAllStringSubmatch(read(t, name), -1) {
			if n++; !all[m[1]] {
				t.Errorf("%s: there is no %s", name, m[1])
			}
		}
	}
	if n == 0 {
		t.Error("the pages name no test")
	}
}

// TestManualNamesExactlyTheExistingCommands checks that the manual names every subcommand, and no others.
func TestManualNamesExactlyTheExistingCommands(t *testing.T) {
	t.Parallel()
	verbs := map[string]bool{"help": true}
	for _, m := range regexp.MustCompile(`(?m)^\t\t\{"(\w+)", "`).FindAllStringSubmatch(read(t, "cmd/zeoraid/main.go"), -1) {
		verbs[m[1]] = false
	}
	named := regexp.MustCompile("`zeoraid ([a-z]+)")
	for _, name := range pages(t) {
		for _, m := range named.FindAllStringSubmatch(read(t, name), -1) {
			if _, ok := verbs[m[1]]; !ok {
				t.Errorf("%s: there is no zeoraid %s", name, m[1])
			}
			verbs[m[1]] = true
		}
	}
	for verb, ok := range verbs {
		if !ok {
			t.Errorf("no page names zeoraid %s", verb)
		}
	}
}

// Without rule J9: A rolling upgrade loses the quorum.
func TestUpgradeNotesNameEachMinorVersionOfEtcd(t *testing.T) {
	t.Parallel()
	const first = 7 // the first version that was embedded
	_, version, _ := strings.Cut(read(t, "go.mod"), "go.etcd.io/etcd/server/v3 ")
	var minor int
	if _, err := fmt.Sscanf(version, "v3.%d", &minor); err != nil {
		t.Fatal(err)
	}
	for release := range strings.SplitSeq(read(t, "CHANGELOG.md"), "\n## ") {
		if strings.Contains(release, fmt.Sprintf("includes etcd 3.%d", minor)) {
			minor--
		}
	}
	if minor >= first {
		t.Errorf(`CHANGELOG.md lacks a separate release that "includes etcd 3.%d"`, minor)
	}
}

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// blocks returns the contents of the code blocks of a language.
func blocks(markdown, language string) (all []string) {
	for _, part := range strings.Split(markdown, "\n```"+language+"\n")[1:] {
		block, _, _ := strings.Cut(part, "\n```")
		all = append(all, block)
	}
	return all
}
