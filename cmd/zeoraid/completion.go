package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// candidatesCommand is the hidden argument of "zeoraid completion" that the shell scripts use.
const candidatesCommand = "candidates"

// completionTimeout bounds the request for names, because a user is waiting at the prompt.
const completionTimeout = time.Second

func (e env) completion(ctx context.Context, args []string) int {
	if len(args) > 0 && args[0] == candidatesCommand && e.helpOnly == nil {
		e.candidates(ctx, args[1:])
		return exitClean
	}
	set := e.newFlagSet("zeoraid completion", "SHELL", "Prints a script that completes commands, flags, files and the backend names of a running\n"+
		"server. SHELL is bash, zsh or fish. The packages install these scripts. To install one\n"+
		"manually, add the matching line to ~/.bashrc, ~/.zshrc (after compinit) or\n"+
		"~/.config/fish/config.fish:\n\n"+
		"  source <(zeoraid completion bash)\n"+
		"  source <(zeoraid completion zsh)\n"+
		"  zeoraid completion fish | source")
	if status, ok := e.parse(set, args, 1, 1); !ok {
		return status
	}
	script, ok := map[string]string{"bash": bashCompletion, "zsh": zshCompletion, "fish": fishCompletion}[set.Arg(0)]
	if !ok {
		return usageError(set, "unsupported shell %q: the supported shells are bash, zsh and fish", set.Arg(0))
	}
	if _, err := io.WriteString(e.stdout, script); err != nil {
		return exitUnknown
	}
	return exitClean
}

// candidates prints the completions of the last of words, which are the arguments typed so far.
func (e env) candidates(ctx context.Context, words []string) {
	if len(words) == 0 {
		words = []string{""}
	}
	c := completer{ctx: ctx, site: e.site, word: words[len(words)-1], values: make(map[string]string)}
	c.line(words[:len(words)-1])
	for _, found := range c.found {
		fmt.Fprintf(e.stdout, "%s\t%s\n", found[0], plaintext.Line(found[1]))
	}
	if c.files {
		fmt.Fprintln(e.stdout, "\tfiles")
	}
}

// completer collects the completions for a command line.
type completer struct {
	ctx    context.Context
	site   siteConfig
	word   string // the prefix to complete
	values map[string]string
	found  [][2]string // candidates with their descriptions
	files  bool        // file names are candidates too
}

// add offers word if it has the typed prefix and is printable on one line.
func (c *completer) add(word, about string) {
	if strings.HasPrefix(word, c.word) && plaintext.Line(word) == word && !strings.ContainsAny(word, "\t\n") {
		about, _, _ = strings.Cut(about, "\n")
		c.found = append(c.found, [2]string{word, about})
	}
}

// line parses the words before the cursor and collects the candidates.
func (c *completer) line(words []string) {
	if len(words) > 0 && words[0] == "help" {
		words = words[1:]
	}
	s, depth := helpOf(), 0
	for s.set == nil {
		if depth == len(words) {
			for _, v := range s.commands {
				c.add(v.name, v.summary)
			}
			return
		}
		if !slices.ContainsFunc(s.commands, func(v subcommand) bool { return v.name == words[depth] }) {
			return
		}
		depth++
		s = helpOf(words[:depth]...)
	}
	arguments, ended := 0, false
	for words = words[depth:]; len(words) > 0; words = words[1:] {
		name, value, given := strings.Cut(strings.TrimLeft(words[0], "-"), "=")
		f := s.set.Lookup(name)
		switch {
		case ended || !strings.HasPrefix(words[0], "-"):
			arguments++
		case words[0] == "--":
			ended = true
		case f == nil || isBoolFlag(f.Value):
		case given:
			c.values[name] = value
		case len(words) == 1:
			c.value(f)
			return
		default:
			c.values[name] = words[1]
			words = words[1:]
		}
	}
	if !ended && strings.HasPrefix(c.word, "-") {
		dashes := "-"
		if strings.HasPrefix(c.word, "--") {
			dashes = "--"
		}
		s.set.VisitAll(func(f *flag.Flag) {
			_, usage := flag.UnquoteUsage(f)
			c.add(dashes+f.Name, usage)
		})
		return
	}
	c.argument(s.args, arguments)
}

// value completes the value of a flag.
func (c *completer) value(f *flag.Flag) {
	kind, _ := flag.UnquoteUsage(f)
	switch {
	case f.Name == "mirror":
		for _, m := range c.status().Mirrors {
			c.add(m.Name, m.Condition)
		}
	case f.Name == "site":
		for _, name := range siteNamesOf(c.status().Mirrors) {
			c.add(name, "")
		}
	case kind == "FILE", kind == "DIR", strings.HasSuffix(f.Name, "-dir"), f.Name == "admin":
		c.files = true
	}
}

// argument completes positional argument n. names lists the arguments as in the usage line.
func (c *completer) argument(names string, n int) {
	all := strings.Fields(names)
	if len(all) == 0 {
		return
	}
	if last := all[len(all)-1]; strings.HasSuffix(last, "...") {
		n = min(n, len(all)-1)
	}
	if n >= len(all) {
		return
	}
	switch strings.TrimSuffix(all[n], "...") {
	case "SHELL":
		for _, shell := range []string{"bash", "zsh", "fish"} {
			c.add(shell, "")
		}
	case "NAME":
		for _, m := range c.mirrors() {
			for _, b := range m.Backends {
				c.add(b.Name, b.State)
			}
		}
	case "ID":
		if list, err := c.client().Clients(c.ctx, ""); err == nil {
			for _, client := range list.Clients {
				c.add(client.ID, strings.TrimSpace(client.Label+" "+client.Address)+", "+string(client.State))
			}
		}
	case "[HOST]":
		for _, h := range c.hosts() {
			c.add(h.Name, h.State)
		}
	case "FILE", "DIR", "URL", "[URL]", "DAMAGED", "FRESH", "SOURCE", "[SOURCE]", "DEST", "ARCHIVE":
		c.files = true
	}
}

func (c *completer) mirrors() []admin.Mirror {
	name := c.values["mirror"]
	return slices.DeleteFunc(c.status().Mirrors, func(m admin.Mirror) bool { return name != "" && m.Name != name })
}

func (c *completer) hosts() []admin.ClusterHost {
	if st := c.status(); st.Cluster != nil {
		return st.Cluster.Hosts
	}
	return nil
}

// client returns a client for the server that the command line names.
func (c *completer) client() admin.Client {
	f := adminFlags{url: c.values["admin"], config: c.values["config"], env: env{site: c.site}, timeout: completionTimeout}
	f.defaultURL = admin.DefaultURL
	f.ssl.Authenticate, f.ssl.Certificate, f.ssl.Key = c.values["ssl-authenticate"], c.values["ssl-certificate"], c.values["ssl-key"]
	if path := c.values["token-file"]; path != "" {
		f.token, _ = config.ReadToken(path) // the server rejects the request if it needs the token
	}
	return f.client()
}

// status fetches the status. Errors yield an empty status, so that they do not disturb the prompt.
func (c *completer) status() admin.Status {
	ctx, cancel := context.WithTimeout(c.ctx, completionTimeout)
	defer cancel()
	st, err := c.client().Status(ctx)
	if err != nil {
		return admin.Status{}
	}
	return *st
}

// Each shell script passes the words of the command line to "zeoraid completion candidates". The
// last word is the one under the cursor, and may be empty. The output has one line per candidate,
// with a tab before its description. A line that starts with a tab requests file name completion.

// Bash also splits words at ":" and "=", and replaces only the last part. It interprets what it
// inserts, so candidates are quoted.
const bashCompletion = `# bash completion for zeoraid
_zeoraid() {
	local line word before words
	local command=${COMP_WORDS[0]/#\~\//$HOME/}
	line=${COMP_LINE:0:COMP_POINT}
	read -r -a words <<<"$line"
	if [[ $line == *[[:space:]] ]]; then
		words+=("")
	fi
	word=${words[${#words[@]} - 1]}
	before=${word%"${COMP_WORDS[COMP_CWORD]}"}
	COMPREPLY=()
	while IFS= read -r line; do
		if [[ $line == $'\t'* ]]; then
			compopt -o filenames 2>/dev/null
			while IFS= read -r line; do
				COMPREPLY+=("$line")
			done < <(compgen -f -- "${word#"$before"}")
			continue
		fi
		printf -v line %q "${line%%$'\t'*}"
		COMPREPLY+=("${line#"$before"}")
	done < <("$command" completion candidates "${words[@]:1}" 2>/dev/null)
}
complete -F _zeoraid zeoraid
`

const zshCompletion = `#compdef zeoraid
_zeoraid() {
	local line files=
	local -a found
	local command=${(Q)words[1]/#\~\//$HOME/}
	while IFS= read -r line; do
		if [[ $line == $'\t'* ]]; then
			files=yes
			continue
		fi
		found+=("${${line%%$'\t'*}//:/\\:}:${line#*$'\t'}")
	done < <("$command" completion candidates "${(@Q)words[2,CURRENT]}" 2>/dev/null)
	if (( $#found )); then
		_describe -t candidates zeoraid found
	fi
	if [[ -n $files ]]; then
		_files
	fi
}
if [[ $funcstack[1] == _zeoraid ]]; then
	_zeoraid "$@"
else
	compdef _zeoraid zeoraid
fi
`

const fishCompletion = `# fish completion for zeoraid
function __zeoraid_candidates
	set -l words (commandline -opc)
	set -l word (commandline -ct)
	set -l command (string replace -r '^~/' "$HOME/" -- $words[1])
	for line in ($command completion candidates $words[2..] "$word" 2>/dev/null)
		if string match -q \t'*' -- $line
			__fish_complete_path "$word"
		else
			echo $line
		end
	end
end
complete -c zeoraid -f -a '(__zeoraid_candidates)'
`
