package config

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"unicode"
)

// ZConfig takes the whole rest of a line as the value: it has no quoting, no "=" and no trailing comments. A path
// typed with such a habit names a file that does not exist, and the server would create an empty database there.

// pathHabits match the part of a path that does not exist yet. The first match applies.
var pathHabits = [...]struct{ pattern, advice string }{
	{`^(=|:|\+=|->)`, `write only a space between the key and the path, without "=" or ":"`},
	{`[\s\pZ](#|;|//|/\*|--\s|<!--)|\.fs[#;]`, "a comment needs a line of its own"},
	{"(^|/)['`\\p{Pi}\\p{Pf}‚]|['`\\p{Pi}\\p{Pf}]$|[\"“”„]", "remove the quotation marks"},
	{`\{.*\}|<.*>|\[\[.*\]\]|%\(|%\w+%|@\w+@|(^|/)__[A-Z_]+__|(^|/)\$\w|\$\(|\$[A-Z_]{2}`,
		"a template placeholder or variable was not expanded; for an environment variable write $(NAME)"},
	{`\\|^[A-Za-z]:/`, `write a Unix path, with "/" between directories and without backslashes`},
	{`^(?i:file):|^\w+://`, "write a path, not a URL"},
	{`^~([^/]*/|$)`, `"~" was not expanded to a home directory`},
	{`[,;]$|^\[.*\]$`, "remove the punctuation around the path"},
	{`\*`, "wildcards are not expanded"},
}

// misread returns advice if path does not exist and is probably not what the user meant, and "" otherwise.
// Directories and files that exist are accepted whatever their names.
func misread(path string) string {
	dir, missing := splitMissing(path)
	if missing == "" {
		return ""
	}
	for _, habit := range pathHabits {
		if regexp.MustCompile(habit.pattern).MatchString(missing) {
			return habit.advice
		}
	}
	for _, r := range missing {
		if !unicode.IsPrint(r) || r == unicode.ReplacementChar || unicode.Is(unicode.Variation_Selector, r) {
			return fmt.Sprintf("remove the invisible or invalid character %U", r)
		}
	}
	name, _, _ := strings.Cut(missing, "/")
	entries, _ := os.ReadDir(filepath.Clean(dir)) // without them there is nothing to compare with
	for _, e := range entries {
		if strings.EqualFold(e.Name(), name) && e.Name() != name {
			return fmt.Sprintf("names are case-sensitive, and %s exists", quote(e.Name()))
		}
		if rest, ok := strings.CutPrefix(name, e.Name()); ok && !e.IsDir() && strings.IndexAny(rest, " #;,") == 0 {
			return fmt.Sprintf("%s exists; remove what follows it", quote(e.Name()))
		}
	}
	return ""
}

// splitMissing splits path before its first element that does not exist. missing is empty if all of them do.
func splitMissing(path string) (dir, missing string) {
	end := 0
	for element := range strings.SplitAfterSeq(path, "/") {
		if !isThere(path[:end+len(element)]) {
			break
		}
		end += len(element)
	}
	return path[:end], path[end:]
}

// misreadMessage describes a path for which misread has returned advice.
func misreadMessage(path, advice string) string {
	return fmt.Sprintf("%s does not exist and would be created with exactly this name; %s", quote(path), advice)
}
