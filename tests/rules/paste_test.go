package rules

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestBlocksOfCommandsAreSafeToPaste checks the manual's blocks with [pasteHazard].
func TestBlocksOfCommandsAreSafeToPaste(t *testing.T) {
	t.Parallel()
	block := regexp.MustCompile("(?ms)^ *```(?:sh|bash|shell|console)\n(.*?)\n *```")
	n := 0
	for _, name := range append(pages(t), "python/README.md") {
		for _, m := range block.FindAllStringSubmatch(read(t, name), -1) {
			n++
			if hazard := pasteHazard(m[1]); hazard != "" {
				t.Errorf("%s: %s:\n%s", name, hazard, m[1])
			}
		}
	}
	if n < 50 {
		t.Errorf("only %d blocks were found", n)
	}
}

func TestPasteHazardsAreFound(t *testing.T) {
	t.Parallel()
	for block, want := range map[string]string{
		"zeoraid disable 2\nrm -r 2":                       "after a failure",
		"zeoraid disable 2; rm -r 2":                       "after a failure",
		"zeoraid disable 2 # &&\nrm -r 2":                  "after a failure",
		"zeoraid reload\nzeoraid status &&\nrm -r 2":       "after a failure",
		"zeoraid rewind -to 1h &&\nzeoraid rewind -yes":    "preview",
		"zeoraid pack -dry-run &&\nzeoraid pack":           "preview",
		"mv Data.fs Data.fs.before":                        "second paste",
		"mkdir -p before &&\nmv Data.fs before":            "second paste",
		"mv a \"$(mktemp -d)\" &&\nmv next/a .":            "second paste",
		"head -c 24 /dev/urandom > secret":                 "second paste",
		"mkdir before &&\nmv a b before &&\nzeoraid serve": "",
		"zeoraid reload \\\n  -json\nzeoraid status":       "",
		"python -c '\nimport a; a.b()\nprint(1 > 0)'":      "",
	} {
		if got := pasteHazard(block); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%q: hazard %q, want %q", block, got, want)
		}
	}
}

// pasteHazard returns what can go wrong if a block is pasted into a shell, which continues after a
// failure, or is pasted twice. It returns "" for a safe block.
func pasteHazard(block string) string {
	block = regexp.MustCompile(`'[^']*'|\\\n|\s+# .*`).ReplaceAllString(block, " ")
	block = regexp.MustCompile(`&&\s+`).ReplaceAllString(block, "&& ")
	readOnly := regexp.MustCompile(`^\s*zeoraid (status|details|log|backup status)\b[^&|>]*$`)
	var commands [][]string
	for i, chain := range regexp.MustCompile(`[\n;]|\|\|`).Split(block, -1) {
		if i > 0 && !readOnly.MatchString(chain) {
			return "`" + strings.TrimSpace(chain) + "` also runs after a failure; chain it with && or give it its own block"
		}
		for command := range strings.SplitSeq(chain, "&&") {
			commands = append(commands, strings.Fields(command))
		}
	}
	var created []string // directories that the block has created, and that did not exist
	guarded, noClobber := false, false
	for _, words := range commands {
		switch {
		case len(words) == 0:
		case len(commands) > 1 && (slices.Contains(words, "-yes") || slices.Contains(words, "-dry-run")):
			return "a preview and the command that commits each need their own block"
		case words[0] == "mkdir" && !slices.Contains(words, "-p"):
			created = append(created, words[1:]...)
		case words[0] == "ls":
			guarded = true // by a file that the block moves away
		case slices.Equal(words, []string{"set", "-C"}):
			noClobber = true
		case words[0] == "mv" && !slices.Contains(created, words[len(words)-1]) && (!guarded || !strings.Contains(block, "$(mktemp -d")):
			return "a second paste moves files over or into the first one's; move them into a directory that the block creates with mkdir"
		case slices.Contains(words, ">") && !noClobber:
			return "a second paste overwrites the file; use set -C"
		}
	}
	return ""
}
