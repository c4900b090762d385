package rules

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// legacyFile recognizes the messages of released versions.
const legacyFile = "internal/text/legacy/legacy.go"

// textMatchers lists the other functions that may look into a message, as "file function", with the reason.
var textMatchers = map[string]string{
	// The text comes from another program, which sends no code for the condition.
	"internal/server/process/member/log.go Write":             "etcd logs routine events as warnings",
	"internal/server/process/member/port.go explain":          "crypto/tls does not export a peer's alert",
	"internal/server/process/member/progress.go showsLostLog": "Raft reports it only in a panic",
	"commit_agree.go allDisksFull":                            "a ZEO server sends the operating system's error as text",
	"internal/server/hosts/etcd/client.go Error":              "only the text distinguishes etcd from its gateway and from proxies",
	"internal/server/hosts/etcd/client.go final":              "etcd uses the same code for overload",
	"internal/server/hosts/etcd/client.go needsLogin":         "etcd uses the same code for any invalid argument",
	"internal/server/hosts/etcd/client.go trimHTTPError":      "crypto/tls does not export a peer's alert",
	"internal/server/hosts/etcd/health.go probe":              "etcd has no code for a learner's refusal",
	"internal/server/hosts/etcd/health.go responded":          "only the text distinguishes etcd from proxies",
	"internal/server/hosts/etcd/health.go spaceWarning":       "etcd's status lists its alarms as text",
	"internal/disk/osfile/obstacle.go NamesObstacle":          "other processes send the operating system's errors as text",
	"zeoclient/log_end.go isTornTail":                         "ZODB has no exception class for it",
	"zeoclient/pack.go Pack":                                  "ZODB has no exception class for a running pack",
	"zeoclient/records.go atEnd":                              "ZODB and ZEO raise ValueError for three conditions",

	// The text is a released format that looks like prose.
	"internal/server/restoring/subtree/lineage.go isUndelete": "the stored description of a transaction",
	"filestorage/repair.go parseJournal":                      "the header of a file",
	"internal/inspect/past/rewind.go targetOf":                "the stored description of a transaction",
	"internal/text/cmdline/cmdline.go parseArguments":         "the name of a command",

	// Only the layout of a text, or its repetition in the log, depends on the match.
	"admin/page_text.go trimReason":                            "omits what the page shows next to it",
	"internal/server/hosts/cluster/status.go recordIneligible": "logs a reason once",
	"cmd/zeoraid/help.go text":                                 "starts a paragraph of the manual page",
	"internal/server/process/running/errors.go ErrorLines":     "finds a wrapped error's text, whatever it is, to break its lines",
	"internal/server/process/member/maintain.go maintain":      "removes a trailing colon",
	"resolve.go bareReason":                                    "avoids naming a backend twice",
}

// TestNoDecisionByWording keeps messages free to change. Use a typed error, or a field beside the text.
func TestNoDecisionByWording(t *testing.T) {
	t.Parallel()
	notProduct := regexp.MustCompile(`^(tests|examples|packaging|storagetest|internal/testkit|cluster/clustertest)/`)
	product := slices.DeleteFunc(slices.Clone(sources(t)), func(s source) bool {
		return s.test || s.name == legacyFile || notProduct.MatchString(s.name)
	})
	constants, used := make(map[string]ast.Expr), make(map[string]bool)
	for _, s := range product {
		addConstants(constants, s.file)
	}
	for _, s := range product {
		s.functions(func(f *ast.FuncDecl) {
			name := s.name + " " + f.Name.Name
			for _, n := range wordingMatches(constants, s.file, f) {
				if used[name] = true; textMatchers[name] == "" {
					t.Errorf("%s: %s depends on the wording of a message: %s", s.at(n), f.Name, types.ExprString(n))
				}
			}
		})
	}
	for name := range textMatchers {
		if !used[name] {
			t.Errorf("%s matches no message; remove it from textMatchers", name)
		}
	}
}

func TestWordingRuleFindsMatches(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]bool{
		`_ = strings.Contains(err.Error(), "-force")`:                  true,
		`_ = strings.Contains(fmt.Sprint(err), x)`:                     true,
		`a := err.Error(); b := strings.ToLower(a); strings.Cut(b, x)`: true,
		`var a = e.Hint; _ = strings.HasSuffix(a, x)`:                  true,
		`for _, a := range e.Warnings { _ = strings.HasPrefix(a, x) }`: true,
		`_ = bytes.Contains([]byte(e.Message), x)`:                     true,
		`_ = strings.Contains(x, "is full")`:                           true,
		`_ = strings.Contains(x, full)`:                                true,
		`_ = strings.Contains(x, errFull.Error())`:                     true,
		`_ = pattern.MatchString(e.Reason)`:                            true,
		`_ = e.Reason == "full"`:                                       true,
		`_ = p.full != e.Reason`:                                       true,
		`const own = "full"; _ = e.Reason[:4] == own`:                  true,
		`_ = e.Message == "backup "+x`:                                 true,
		`_ = err.Error() == errFull.Error()`:                           true,
		`switch e.Reason { case full: }`:                               true,
		`_ = e.Reason != ""`:                                           false,
		`_ = e.Reason == before.Reason`:                                false,
		`_ = e.Reason == typed`:                                        false,
		`_ = strings.HasSuffix(path, ".tmp")`:                          false,
		`_ = strings.ReplaceAll(err.Error(), "\n", "; ")`:              false,
	} {
		const head = `package p; const full = "the disk " + "is full"; const typed code = "full"; `
		file, err := parser.ParseFile(token.NewFileSet(), "", head+"func f() {"+body+"}", parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		constants := make(map[string]ast.Expr)
		addConstants(constants, file)
		if got := len(wordingMatches(constants, file, file.Decls[2])) > 0; got != want {
			t.Errorf("%s: found is %v, want %v", body, got, want)
		}
	}
}

// addConstants adds the untyped constants of file, as "package.name". A constant with a type is a code.
func addConstants(constants map[string]ast.Expr, file *ast.File) {
	for _, d := range file.Decls {
		if d, ok := d.(*ast.GenDecl); ok && d.Tok == token.CONST {
			for _, spec := range d.Specs {
				if v := spec.(*ast.ValueSpec); v.Type == nil {
					for i, value := range v.Values {
						constants[file.Name.Name+"."+v.Names[i].Name] = value
					}
				}
			}
		}
	}
}

// The rule has no type information, so it goes by names.
var (
	messageName  = regexp.MustCompile(`^(Errors?|Text|err)$|(^(reason|hint|message|warning|fault|failure|problem|detail|why)|Reason|Hint|Message|Warning|Fault|Failure|Problem|Detail)s?$`)
	searchCall   = regexp.MustCompile(`^(strings|bytes)\.(Contains|Count|Cut|(Last)?Index|(Has|Cut|Trim)(Prefix|Suffix)|EqualFold)$|\.(Match|Find(All)?)String|^fmt\.Sscanf$`)
	textCall     = regexp.MustCompile(`^(strings\.|bytes\.|fmt\.Sprint|cmp\.Or$|plaintext\.Line$|oneLine$|string$|\[\]byte$)`)
	severalWords = regexp.MustCompile(`[a-z]{2} [a-z]{2}`)
)

// textKind is a set of facts about the parts of an expression.
type textKind int

const (
	fromMessage textKind = 1 << iota // a message at run time
	fromError                        // the result of a method Error
	fromLiteral                      // a string literal that is not empty
	fromProse                        // a string literal with several words
)

// textFlow follows texts through the variables of one function.
type textFlow struct {
	pkg       string
	constants map[string]ast.Expr
	locals    map[string]textKind
}

func (f textFlow) kind(e ast.Expr) (kind textKind) {
	switch e := ast.Unparen(e).(type) {
	case *ast.BasicLit:
		if severalWords.MatchString(e.Value) {
			return fromLiteral | fromProse
		} else if e.Kind == token.STRING && e.Value != `""` {
			return fromLiteral
		}
	case *ast.Ident:
		return f.locals[e.Name] | f.named(f.pkg, e.Name)
	case *ast.SelectorExpr:
		return f.named(types.ExprString(e.X), e.Sel.Name)
	case *ast.IndexExpr:
		return f.kind(e.X)
	case *ast.SliceExpr:
		return f.kind(e.X)
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			return f.kind(e.X) | f.kind(e.Y)
		}
	case *ast.CallExpr:
		switch name := types.ExprString(e.Fun); {
		case strings.HasSuffix(name, ".Error"):
			return fromMessage | fromError
		case strings.HasSuffix(name, ".Text"): // unlike the field, the method decodes input
			return 0
		case !textCall.MatchString(name):
			return f.kind(e.Fun)
		}
		for _, arg := range e.Args {
			kind |= f.kind(arg)
		}
	}
	return kind
}

func (f textFlow) named(qualifier, name string) textKind {
	if value := f.constants[qualifier+"."+name]; value != nil {
		return textFlow{pkg: qualifier, constants: f.constants}.kind(value)
	}
	if messageName.MatchString(name) {
		return fromMessage
	}
	return 0
}

func (f textFlow) assign(to, from ast.Expr) {
	if name, ok := to.(*ast.Ident); ok {
		f.locals[name.Name] |= f.kind(from)
	}
}

// compares reports whether a message is compared with a fixed text, or the text of an error with another.
// Other comparisons of two messages detect a change, whatever the wording.
func (f textFlow) compares(x, y ast.Expr) bool {
	a, b := f.kind(x), f.kind(y)
	withFixed := func(a, b textKind) bool { return a&fromMessage != 0 && b&(fromLiteral|fromMessage) == fromLiteral }
	return withFixed(a, b) || withFixed(b, a) || a&b&fromError != 0
}

// wordingMatches returns the expressions in a function that search a message, search for prose, or compare a message.
func wordingMatches(constants map[string]ast.Expr, file *ast.File, function ast.Node) (found []ast.Expr) {
	f := textFlow{file.Name.Name, constants, make(map[string]textKind)}
	isText := func(e ast.Expr) bool { return f.kind(e)&(fromMessage|fromProse) != 0 }
	for n := range ast.Preorder(function) {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				f.assign(n.Lhs[i], value)
			}
		case *ast.ValueSpec:
			for i, value := range n.Values {
				f.assign(n.Names[i], value)
			}
		case *ast.RangeStmt:
			f.assign(n.Value, n.X)
		case *ast.CallExpr:
			if searchCall.MatchString(types.ExprString(n.Fun)) && slices.ContainsFunc(n.Args, isText) {
				found = append(found, n)
			}
		case *ast.BinaryExpr:
			if (n.Op == token.EQL || n.Op == token.NEQ) && f.compares(n.X, n.Y) {
				found = append(found, n)
			}
		case *ast.SwitchStmt:
			for _, clause := range n.Body.List {
				for _, value := range clause.(*ast.CaseClause).List {
					if n.Tag != nil && f.compares(n.Tag, value) {
						found = append(found, value)
					}
				}
			}
		}
	}
	return found
}
