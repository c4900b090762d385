package remote

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
)

// What a leader and a host that lends it a member say to each other before they speak ZEO: one
// line, and then lines until the last one decides.
//
//	term 57 one main/a exists    the leader of term 57, on host one, wants this member, which must
//	                             exist; if it need not, the last word is missing
//	term 57 one main/a python2   the same, and if the member is empty its first transaction will be
//	                             of Python 2, which ZEO does not tell
//	term 57 one main/a use=NAME  it has the member, and makes calls beside ZEO
//	wait                         it takes longer, and goes on
//	stuck                        it takes longer, and there was no progress since the last line
//	ok NAME Truncater            here it is, and the next byte is ZEO's; the rest is in talk.go, and
//	                             in view_overlap.go
//	no 58                        there is a later term
//	failed TEXT                  the member cannot be had
//
// One of the two middle ones comes each second, so a host that is cut off is noticed.

// maxLine bounds a line, maxReason a text in it.
const (
	maxLine   = 2 << 10
	maxReason = 1 << 10
)

// sayEvery is how often a host says that it is still there.
const sayEvery = time.Second

// wish is what a leader says first.
type wish struct {
	term    uint64
	host    string
	member  string
	exists  bool
	python2 bool
	use     string // what the host has called the use of the member for which calls are to be made
}

func (w wish) String() string {
	escape := func(name string) string { return (&url.URL{Path: name}).EscapedPath() }
	line := fmt.Sprintf("term %d %s %s", w.term, escape(w.host), escape(w.member))
	if w.exists {
		line += " exists"
	}
	if w.python2 {
		line += " python2"
	}
	if w.use != "" {
		line += " use=" + w.use
	}
	return line
}

// parseWish is the inverse of wish.String.
func parseWish(line string) (w wish, err error) {
	words := strings.Split(line, " ")
	if len(words) < 4 || words[0] != "term" {
		return w, errors.New("this is the cluster port, which is for replication between hosts; clients must connect to the ZEO address")
	}
	if w.term, err = strconv.ParseUint(words[1], 10, 64); err != nil || w.term == 0 {
		return w, fmt.Errorf("invalid term %q", words[1])
	}
	for i, name := range []*string{&w.host, &w.member} {
		if *name, err = url.PathUnescape(words[2+i]); err != nil || *name == "" {
			return w, fmt.Errorf("invalid name %q", words[2+i])
		}
	}
	for _, word := range words[4:] {
		use, isUse := strings.CutPrefix(word, "use=")
		switch {
		case isUse:
			w.use = use
		case word == "exists":
			w.exists = true
		case word == "python2":
			w.python2 = true
		default:
			return w, fmt.Errorf("unknown request option %q: the hosts have different versions", word)
		}
	}
	return w, nil
}

// readLine reads a line, and not a byte more: what follows it is for somebody else.
func readLine(r io.Reader) (string, error) {
	var line []byte
	for one := make([]byte, 1); len(line) < maxLine; {
		if _, err := io.ReadFull(r, one); err != nil {
			return "", err
		}
		if one[0] == '\n' {
			return string(bytes.TrimSuffix(line, []byte("\r"))), nil
		}
		line = append(line, one[0])
	}
	return "", &raidstorage.InvalidError{Op: "cluster port", Reason: "line too long"}
}
