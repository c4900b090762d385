package config

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/zeoraid/raidstorage/internal/text/units"
)

// The datatypes follow datatypes.py of ZConfig 4.3. Numbers have the syntax of Python's int and
// float, which allows "_" between digits and surrounding space. Unlike in Python, integers are
// limited to 64 bits.

func parseInt(s string) (int64, error) {
	s = strings.TrimSpace(s)
	digits := strings.TrimPrefix(strings.TrimPrefix(s, "-"), "+")
	if len(s)-len(digits) > 1 || !digitGroups(digits) {
		return 0, fmt.Errorf("%s is not an integer", quote(s))
	}
	n, err := strconv.ParseInt(strings.ReplaceAll(s, "_", ""), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%s is out of range", quote(s))
	}
	return n, nil
}

// digitGroups reports whether s consists of groups of digits separated by single underscores.
func digitGroups(s string) bool {
	for group := range strings.SplitSeq(s, "_") {
		if group == "" || strings.Trim(group, "0123456789") != "" {
			return false
		}
	}
	return true
}

// parseSeconds parses a finite floating-point number of seconds.
func parseSeconds(s string) (time.Duration, error) {
	s = strings.TrimSpace(s)
	plain := s
	for i := 1; i < len(s)-1; i++ { // "_" is allowed only between digits
		if s[i] == '_' && isDigit(s[i-1]) && isDigit(s[i+1]) {
			plain = strings.ReplaceAll(s, "_", "")
		} else if s[i] == '_' {
			return 0, fmt.Errorf("%s is not a number", quote(s))
		}
	}
	f, err := strconv.ParseFloat(plain, 64)
	hex := strings.ContainsAny(s, "xXpP")
	if err != nil && !errors.Is(err, strconv.ErrRange) || hex {
		return 0, fmt.Errorf("%s is not a number", quote(s))
	}
	if math.IsNaN(f) || math.Abs(f) > maxDuration.Seconds() {
		return 0, fmt.Errorf("%s is out of range", quote(s))
	}
	return time.Duration(f * float64(time.Second)), nil
}

// parseAge parses an interval or a floating-point number of seconds, which it clamps to the range
// from 0 to maxDuration.
func parseAge(s string) (time.Duration, error) {
	f, err := strconv.ParseFloat(strings.TrimSpace(s), 64)
	switch {
	case err == nil && f < 0:
		return 0, nil
	case err == nil && f > maxDuration.Seconds():
		return maxDuration, nil
	}
	if d, err := parseInterval(s); err == nil || errors.Is(err, units.ErrAmbiguous) {
		return d, err
	}
	return parseSeconds(s)
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// maxDuration bounds all durations, so that no arithmetic with them overflows.
const maxDuration = 100 * 365 * 24 * time.Hour

func parseBool(s string) (bool, error) {
	switch lower(s) {
	case "yes", "true", "on":
		return true, nil
	case "no", "false", "off":
		return false, nil
	}
	return false, fmt.Errorf("%s is not a boolean; use yes, true, on, no, false or off", quote(s))
}

// parseSuffixed reads an integer with an optional suffix that multiplies it.
func parseSuffixed(s string, suffixes map[string]int64) (int64, error) {
	s, factor := lower(s), int64(1)
	for suffix, f := range suffixes {
		if rest, ok := strings.CutSuffix(s, suffix); ok {
			s, factor = rest, f
			break
		}
	}
	n, err := parseInt(s)
	if err != nil {
		return 0, err
	}
	if n > math.MaxInt64/factor || n < math.MinInt64/factor {
		return 0, fmt.Errorf("%s is out of range", quote(s))
	}
	return n * factor, nil
}

// parseBytes parses ZConfig's byte-size (bytes, or KB, MB or GB in powers of 1024) and the forms of
// [units.ParseSize].
func parseBytes(s string) (int64, error) {
	if n, err := parseSuffixed(s, map[string]int64{"kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30}); err == nil {
		return n, nil
	}
	n, err := units.ParseSize(s)
	if err != nil {
		return 0, fmt.Errorf("%s is not a size, or is out of range; write bytes, or a value such as 500KB, 20MB or 1.5GiB", quote(s))
	}
	return n, nil
}

// parseRate parses a size per second, with or without "/s".
func parseRate(s string) (int64, error) {
	size, err := units.CutPerSecond(s)
	if err != nil {
		return 0, err
	}
	return parseBytes(size)
}

// parseInterval parses a timeout or another short time: ZConfig's time-interval (seconds, or s, m, h, d) and the
// forms of [units.ParseDuration]. As in ZConfig, M means minutes, because no timeout lasts for months.
func parseInterval(s string) (time.Duration, error) {
	if n, err := parseSuffixed(s, map[string]int64{"s": 1, "m": 60, "h": 3600, "d": 86400}); err == nil {
		return seconds(n)
	}
	d, err := units.ParseDuration(lower(s))
	if errors.Is(err, units.ErrAmbiguous) || err == nil && d <= maxDuration {
		return d, err
	}
	return 0, fmt.Errorf("%s is not a duration; write whole seconds, or a value such as 10s, 5m, 2h or 1d", quote(s))
}

// parsePeriod is like parseInterval for a time that an operator might give in months, so it refuses M.
func parsePeriod(s string) (time.Duration, error) {
	if _, err := units.ParseDuration(strings.ReplaceAll(s, "_", "")); errors.Is(err, units.ErrAmbiguous) {
		return 0, err
	}
	return parseInterval(s)
}

func seconds(n int64) (time.Duration, error) {
	if n > int64(maxDuration/time.Second) || n < 0 {
		return 0, fmt.Errorf("%d s is out of range", n)
	}
	return time.Duration(n) * time.Second, nil
}

// parsePath parses ZConfig's existing-dirpath: a path that need not exist, in a directory that
// must. It expands a leading "~".
func (l *loader) parsePath(s string) (string, error) {
	path := l.expandHome(s)
	i := strings.LastIndexByte(path, '/')
	if i < 0 {
		return path, nil
	}
	dir := path[:i+1]
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return "", missingDirError{path}
	}
	return path, nil
}

// missingDirError reports that the directory of a path does not exist.
type missingDirError struct{ path string }

func (e missingDirError) Error() string {
	if advice := pathAdvice(e.path); advice != "" {
		return fmt.Sprintf("the directory of %s does not exist; %s", quote(e.path), advice)
	}
	return fmt.Sprintf("the directory of %s does not exist; create it, or mount its disk", quote(e.path))
}

// expandHome replaces "~" and "~name" at the beginning, if there is such a user.
func (l *loader) expandHome(path string) string {
	if !strings.HasPrefix(path, "~") {
		return path
	}
	name, _, _ := strings.Cut(path[1:], "/")
	var home string
	if name == "" {
		home, _ = l.getenv("HOME")
		if u, err := user.Current(); home == "" && err == nil {
			home = u.HomeDir
		}
	} else if u, err := user.Lookup(name); err == nil {
		home = u.HomeDir
	}
	if home == "" {
		return path
	}
	return cmp.Or(strings.TrimRight(home, "/")+path[1+len(name):], "/")
}

// ZConfig takes the whole rest of a line as the value: it has no quoting, no "=" and no trailing comments. A path
// typed with such a habit names a file that does not exist, and the server would create an empty database there.

// pathMistakes match the part of a path that does not exist yet. The first match applies.
var pathMistakes = [...]struct{ pattern, advice string }{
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

// pathAdvice returns advice if path does not exist and is probably not what the user meant, and "" otherwise.
// Directories and files that exist are accepted whatever their names.
func pathAdvice(path string) string {
	dir, missing := splitMissing(path)
	if missing == "" {
		return ""
	}
	for _, habit := range pathMistakes {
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
	entries, _ := os.ReadDir(filepath.Clean(dir)) // on error there is nothing to compare with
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
	if _, err := os.Stat(path); err == nil {
		return path, ""
	}
	end := 0
	for element := range strings.SplitAfterSeq(path, "/") {
		if !mayExist(path[:end+len(element)]) {
			break
		}
		end += len(element)
	}
	return path[:end], path[end:]
}

// suspiciousPathMessage describes a path for which pathAdvice has returned advice.
func suspiciousPathMessage(path, advice string) string {
	return fmt.Sprintf("%s does not exist and would be created with exactly this name; %s", quote(path), advice)
}
