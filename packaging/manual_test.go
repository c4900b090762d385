package main

import (
	"errors"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Tables of the page become lists, and links their texts.
func TestManual(t *testing.T) {
	t.Parallel()
	const page = "# Configuration\n\nSee [operating](operating.md).\n\n## Keys\n\n" +
		"| key | default | |\n| --- | --- | --- |\n| `a` | 1 | one \\| two |\n| `b` | | none |\n\n| key | |\n| --- | --- |\n| `c` | that |\n\n" +
		"| key | default | applied by | |\n| --- | --- | --- | --- |\n| `d` | 2 | reload | live |\n"
	got := manual(page, "v1.2.3")
	for _, want := range []string{
		`% "ZEORAID.CONF" "5" "" "zeoraid v1.2.3"`, "See operating.\n", "\n# Keys\n", "`a` (default: 1)\n: one | two\n", "`b`\n: none\n", "`c`\n: that\n",
		"`d` (default: 2), applied by a reload\n: live\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("there is no %q in:\n%s", want, got)
		}
	}
	if strings.Contains(got, "---") || strings.Contains(got, "key") {
		t.Errorf("the tables have left their heads:\n%s", got)
	}
}

func TestLinksInThePackagedManualLeadToPackagedFiles(t *testing.T) {
	t.Parallel()
	b := &build{ctx: t.Context(), root: "..", work: t.TempDir()}
	program := b.program("linux-amd64", "zeoraid")
	if err := errors.Join(os.MkdirAll(filepath.Dir(program), 0o700), os.WriteFile(program, nil, 0o600), b.addDocuments()); err != nil {
		t.Fatal(err)
	}
	files, err := b.debianFiles("amd64")
	if err != nil {
		t.Fatal(err)
	}
	code, link, n := regexp.MustCompile("(?s)```.*?```"), regexp.MustCompile(`\]\(([^)#]+)`), 0
	for _, page := range files {
		if path.Ext(page.path) != ".md" {
			continue
		}
		for _, m := range link.FindAllSubmatch(code.ReplaceAll(page.data, nil), -1) {
			target := path.Join(path.Dir(page.path), string(m[1]))
			if n++; !slices.ContainsFunc(files, func(f file) bool { return f.path == target }) {
				t.Errorf("%s links to %s, which is not in the package", page.path, target)
			}
		}
	}
	if n < 100 {
		t.Errorf("only %d links were found", n)
	}
}
