// Package cmdline builds the commands that hints suggest.
//
// An operator pastes such a command as it is, so it must act on the server, mirror and archive that
// the hint is about. The code that finds a problem rarely knows how those are reached. It writes
// what it knows with [Build], and each layer that passes the hint on adds the rest with
// [Target.Complete].
package cmdline

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// programVariable names the script that runs zeoraid where it is not in PATH, as in a buildout.
const programVariable = "ZEORAID_PROGRAM"

// Build returns the command line of zeoraid with the given arguments, quoted for a POSIX shell.
func Build(args ...string) string {
	// Other commands keep the plain name, by which Complete finds them.
	if program := os.Getenv(programVariable); program != "" && len(args) > 0 && args[0] == "restore" {
		return typed(program) + quote(args)
	}
	return "zeoraid" + quote(args)
}

// OnBackend returns the command line of a command that takes the name of a backend, and flags.
func OnBackend(command, backend string, flags ...string) string {
	if strings.HasPrefix(backend, "-") {
		return Build(slices.Concat([]string{command}, flags, []string{"--", backend})...)
	}
	return Build(slices.Concat([]string{command, backend}, flags)...)
}

// Path returns path in a form that is valid in any working directory. It keeps "".
func Path(path string) string {
	if abs, err := filepath.Abs(path); err == nil && path != "" {
		return abs
	}
	return path
}

func quote(args []string) (text string) {
	for _, arg := range args {
		text += " " + typed(arg)
	}
	return text
}

// typed quotes arg, also if its end could be taken for the punctuation of a sentence.
func typed(arg string) string {
	word := plaintext.Typed(arg)
	if strings.HasSuffix(word, ".") || strings.HasSuffix(word, ":") {
		return "'" + word + "'"
	}
	return word
}

// Salvage returns the command line of "fs recover" or "fs rechecksum" for a file. Both write a new file.
func Salvage(command, file string) string {
	return Build("fs", command, Path(file), Path(file)+".new")
}

// ArchiveArgs returns [Target.Archive] for the archive at url. keyFile may be empty.
func ArchiveArgs(url, keyFile string) []string {
	if !strings.Contains(url, "://") {
		url = Path(url)
	}
	if keyFile == "" {
		return []string{url}
	}
	return []string{url, "-key-file", Path(keyFile)}
}

// ImpliedAdmin as [Target.Admin] removes -admin. It is for a user who has reached the server without
// naming an address. Others get even the default address, because their shell may set another.
const ImpliedAdmin = "-"

// Target is what a layer knows about the subject of a hint. An empty field is unknown.
type Target struct {
	Admin     string // the address of the admin API
	TokenFile string
	Mirror    string // unknown if the server has only one
	// The values of the flags -ssl-authenticate, -ssl-certificate and -ssl-key.
	SSLAuthenticate, SSLCertificate, SSLKey string
	// AdminConfig is a configuration file that supplies the address and the token.
	AdminConfig string
	// Archive is the URL of an archive and the flags that open it, if those suffice.
	Archive []string
	// Config and Section are the configuration file and the <backup> section of that archive.
	Config, Section string
}

type contextKey struct{}

// NewContext returns a context in which a client of the admin API adds t to the hints that it receives.
func NewContext(ctx context.Context, t Target) context.Context {
	return context.WithValue(ctx, contextKey{}, t)
}

// FromContext returns the target of [NewContext], or the zero Target.
func FromContext(ctx context.Context) Target {
	t, _ := ctx.Value(contextKey{}).(Target)
	return t
}

// Command is [Build] followed by [Target.Complete].
func (t Target) Command(args ...string) string { return t.Complete(Build(args...)) }

// Complete adds t to each command in text, as far as the command accepts it. It replaces -admin and
// -token-file, because a layer that is nearer to the operator knows them better, and keeps a
// -mirror or an archive that a command names. A command that is followed by "there", or by "on" as in
// "on the other host", is for another server and stays as it is.
func (t Target) Complete(text string) string {
	var b strings.Builder
	for {
		c, ok := find(text)
		if !ok {
			return b.String() + text
		}
		if !c.local && !strings.HasPrefix(c.after, " on ") && !strings.HasPrefix(c.after, " there") {
			t.fill(&c)
		}
		b.WriteString(c.before + strings.Join(c.words, " "))
		text = c.after
	}
}

func (t Target) fill(c *command) {
	if c.archive {
		switch {
		case c.named:
		case t.Config != "" && t.Section != "" && (len(t.Archive) == 0 || c.words[0] == "zeoraid backup expire"):
			c.words = append(c.words, quote([]string{"-config", t.Config, t.Section})[1:]) // it has the retention period
		case len(t.Archive) > 0:
			c.words = append(c.words, quote(t.Archive)[1:])
		}
		return
	}
	// The order is fixed, whichever layer has added a flag.
	for _, f := range []struct {
		name, value string
		accepted    bool
	}{
		{"-config", t.AdminConfig, true}, {"-admin", t.Admin, true}, {"-token-file", t.TokenFile, c.token},
		{"-ssl-authenticate", t.SSLAuthenticate, true}, {"-ssl-certificate", t.SSLCertificate, true}, {"-ssl-key", t.SSLKey, true},
		{"-mirror", t.Mirror, c.mirror},
	} {
		value := ""
		if i := slices.Index(c.words, f.name); i >= 0 {
			value = c.words[i+1]
			c.words = slices.Delete(c.words, i, i+2)
		}
		if f.name == "-token-file" && t.AdminConfig != "" {
			value = ""
		}
		if f.value != "" && f.accepted && (value == "" || f.name != "-mirror") {
			value = typed(f.value)
		}
		if value != "" && (f.name != "-admin" || value != ImpliedAdmin) {
			c.words = append(c.words, f.name, value)
		}
	}
	if i := slices.Index(c.words, "-yes"); i >= 0 { // a copy that is cut short must not commit elsewhere
		c.words = append(slices.Delete(c.words, i, i+1), "-yes")
	}
}

// Cut slices text around the first command.
func Cut(text string) (before, command, after string, found bool) {
	c, found := find(text)
	if !found {
		return text, "", "", false
	}
	if name := regexp.MustCompile(`^ -- ` + word).FindString(c.after); name != "" {
		c.words, c.after = append(c.words, name[1:]), c.after[len(name):]
	}
	return c.before, strings.Join(c.words, " "), c.after, true
}

// syntax describes the arguments of a command.
type syntax struct {
	mirror, token bool // it accepts -mirror; it needs the token
	arguments     int  // how many names it takes
	local         bool // it calls no server, and only its author can complete it
	archive       bool // it opens an archive instead of calling a server
}

func syntaxOf(verb string) (syntax, bool) {
	switch verb {
	case "status", "details", "backup status":
		return syntax{mirror: true}, true
	case "verify", "pack", "rewind", "usage", "clients", "conflicts":
		return syntax{mirror: true, token: true}, true
	case "recover", "disable", "promote", "demote", "forget":
		return syntax{mirror: true, token: true, arguments: 1}, true
	case "reload", "switchover":
		return syntax{token: true}, true
	case "disconnect":
		return syntax{token: true, arguments: 1}, true
	case "backup adopt", "backup expire", "backup init", "backup verify":
		return syntax{archive: true}, true
	case "serve", "restore":
		return syntax{local: true}, true
	case "fs check":
		return syntax{local: true, arguments: 1}, true
	case "fs recover", "fs rechecksum":
		return syntax{local: true, arguments: 2}, true
	}
	return syntax{}, false
}

// command is a command line within prose.
type command struct {
	syntax
	before, after string
	words         []string // quoted
	named         bool     // it names its archive
}

// word matches an argument as [plaintext.Typed] writes it, without the punctuation that may follow it.
const word = `(?:(?:'[^']*'|\\')+|[\pL\p{Nd}/._+:@%-]*[\pL\p{Nd}/_+@%-])`

// find parses the first known command in text. The command ends before the first word that it does
// not accept.
func find(text string) (c command, ok bool) {
	if !strings.Contains(text, "zeoraid ") {
		return c, false
	}
	for _, m := range regexp.MustCompile(`(?:^|[ "(])(zeoraid ((?:backup |fs )?[a-z]+))`).FindAllStringSubmatchIndex(text, -1) {
		if c.syntax, ok = syntaxOf(text[m[4]:m[5]]); ok {
			c.before, c.words, c.after = text[:m[2]], []string{text[m[2]:m[3]]}, text[m[3]:]
			c.parseArguments()
			return c, true
		}
	}
	return c, false
}

func (c *command) parseArguments() {
	next := regexp.MustCompile(`^ ` + word)
	valued := []string{"-admin", "-token-file", "-mirror", "-config", "-key-file", "-to", "-days", "-oid", "-n", "-rate", "-reason", "-retention", "-run", "-since", "-at", "-from", "-blob-dir",
		"-ssl-authenticate", "-ssl-certificate", "-ssl-key"}
	if c.local {
		valued = append(valued, "-force", "-host", "-data", "-storage", "-listen")
	}
	for {
		w := strings.TrimPrefix(next.FindString(c.after), " ")
		words := []string{w}
		switch {
		case w == "" || w == "--":
			return
		case slices.Contains(valued, w):
			value := next.FindString(c.after[1+len(w):])
			if value == "" {
				return
			}
			words = append(words, value[1:])
			if w == "-config" && strings.HasPrefix(c.words[0], "zeoraid backup") && !c.named { // the name of a section follows
				c.archive, c.named, c.arguments = true, true, 1
			}
		case w[0] == '-':
		case c.arguments > 0:
			c.arguments--
		case strings.HasPrefix(c.words[0], "zeoraid backup") && !c.named && (strings.ContainsAny(w, "/'") || strings.HasPrefix(c.after[1+len(w):], " -")):
			c.archive, c.named = true, true
		default:
			return
		}
		c.words = append(c.words, words...)
		c.after = c.after[1+len(strings.Join(words, " ")):]
	}
}
