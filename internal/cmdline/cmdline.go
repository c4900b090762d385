// Package cmdline builds the commands that hints suggest.
//
// An operator pastes such a command as it is, so it must act on the server, mirror and archive that
// the hint is about. The code that finds a problem rarely knows how those are reached. It writes
// what it knows with [Build], and each layer that passes the hint on adds the rest with
// [Target.Complete].
package cmdline

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// Build returns the command line of zeoraid with the given arguments, quoted for a POSIX shell.
func Build(args ...string) string { return "zeoraid" + quote(args) }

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
		text += " " + plaintext.Typed(arg)
	}
	return text
}

// DefaultAdmin is the value of -admin that a command line leaves out.
const DefaultAdmin = "http://127.0.0.1:8180"

// Target is what a layer knows about the subject of a hint. An empty field is unknown.
type Target struct {
	Admin     string // the address of the admin API
	TokenFile string
	Mirror    string // unknown if the server has only one
	// Archive names an archive: its URL and the flags that open it, or -config and its section.
	Archive []string
}

// Command is [Build] followed by [Target.Complete].
func (t Target) Command(args ...string) string { return t.Complete(Build(args...)) }

// Complete adds t to each command in text, as far as the command accepts it. It replaces -admin and
// -token-file, because a layer that is nearer to the operator knows them better, and keeps a
// -mirror or an archive that a command names. A command that is followed by " on ", as in "on the
// other host", is for another server and stays as it is.
func (t Target) Complete(text string) string {
	var b strings.Builder
	for {
		c, ok := find(text)
		if !ok {
			return b.String() + text
		}
		if !strings.HasPrefix(c.after, " on ") {
			t.fill(&c)
		}
		b.WriteString(c.before + strings.Join(c.words, " "))
		text = c.after
	}
}

func (t Target) fill(c *command) {
	if c.archive {
		if !c.named && len(t.Archive) > 0 {
			c.words = append(c.words, quote(t.Archive)[1:])
		}
		return
	}
	// The order is fixed, whichever layer has added a flag.
	for _, f := range []struct {
		name, value string
		accepted    bool
	}{{"-admin", t.Admin, true}, {"-token-file", t.TokenFile, c.token}, {"-mirror", t.Mirror, c.mirror}} {
		value := ""
		if i := slices.Index(c.words, f.name); i >= 0 {
			value = c.words[i+1]
			c.words = slices.Delete(c.words, i, i+2)
		}
		if f.value != "" && f.accepted && (value == "" || f.name != "-mirror") {
			value = plaintext.Typed(f.value)
		}
		if value != "" && (f.name != "-admin" || value != DefaultAdmin) {
			c.words = append(c.words, f.name, value)
		}
	}
}

// Cut slices text around the first command that calls a server or opens an archive.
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
	argument      bool // it takes a name
	archive       bool // it opens an archive instead of calling a server
}

func syntaxOf(verb string) (syntax, bool) {
	switch verb {
	case "status", "details", "backup status":
		return syntax{mirror: true}, true
	case "verify", "pack", "rewind", "usage", "clients", "conflicts":
		return syntax{mirror: true, token: true}, true
	case "recover", "disable", "promote", "demote":
		return syntax{mirror: true, token: true, argument: true}, true
	case "reload", "switchover":
		return syntax{token: true}, true
	case "disconnect":
		return syntax{token: true, argument: true}, true
	case "backup adopt", "backup expire", "backup init", "backup verify":
		return syntax{archive: true}, true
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
	for _, m := range regexp.MustCompile(`(?:^|[ "(])(zeoraid ((?:backup )?[a-z]+))`).FindAllStringSubmatchIndex(text, -1) {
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
	valued := []string{"-admin", "-token-file", "-mirror", "-config", "-key-file", "-to", "-days", "-oid", "-n", "-rate", "-reason", "-retention", "-run", "-since"}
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
			if w == "-config" { // the name of a section follows
				c.archive, c.named, c.argument = true, true, !c.named
			}
		case w[0] == '-':
		case c.argument:
			c.argument = false
		case strings.HasPrefix(c.words[0], "zeoraid backup") && !c.named && (strings.ContainsAny(w, "/'") || strings.HasPrefix(c.after[1+len(w):], " -")):
			c.archive, c.named = true, true
		default:
			return
		}
		c.words = append(c.words, words...)
		c.after = c.after[1+len(strings.Join(words, " ")):]
	}
}
