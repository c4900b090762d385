package admin

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"html/template"
	"io/fs"
	"net"
	"net/http"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

//go:embed page
var pageFiles embed.FS

// assets are the files of the page: its template, and what a browser loads with it.
type assets struct {
	page  *template.Template
	files map[string][]byte // by the last part of their path
	build string            // tells these files from those of another version
}

func newAssets() (*assets, error) {
	a := &assets{files: make(map[string][]byte)}
	entries, err := fs.ReadDir(pageFiles, "page")
	if err != nil {
		return nil, err
	}
	sum := sha256.New()
	for _, e := range entries {
		b, err := fs.ReadFile(pageFiles, "page/"+e.Name())
		if err != nil {
			return nil, err
		}
		a.files[e.Name()] = b
		sum.Write(b)
	}
	a.build = hex.EncodeToString(sum.Sum(nil)[:6])
	a.page, err = template.New("page").Funcs(template.FuncMap{
		"plain": plain, "size": plaintext.Size, "grouped": groupDigits, "lines": func(s []string) string { return strings.Join(s, "\n") },
	}).Parse(string(a.files["page.html"]))
	delete(a.files, "page.html") // it is none to load
	return a, err
}

// servePage shows the status to people.
func (s *Server) servePage(w http.ResponseWriter, r *http.Request) {
	s.startRecording() // for who has no Serve
	var b bytes.Buffer
	if err := s.assets.page.Execute(&b, s.view(r)); err != nil {
		s.cfg.Logger.Error("rendering the status page failed", "err", err)
		http.Error(w, "cannot render the status page; /status returns the same information as JSON", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Write(b.Bytes()) // who has gone needs none
}

// serveAsset serves what the page loads.
func (s *Server) serveAsset(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("file")
	b, ok := s.assets.files[name]
	if !ok {
		http.NotFound(w, r)
		return
	}
	http.ServeContent(w, r, name, s.started, bytes.NewReader(b))
}

// viewContext is what the page shows a mirror by, besides its status.
type viewContext struct {
	access   access
	flags    string                     // with which the commands reach the mirror
	verdict  *Report                    // the last one that tells whether the copies differ, nil for none
	diverged map[string]raidstorage.TID // the members that hold what the others lack
}

// accessFor tells what the buttons need that who asked may see. A control that other machines reach
// lets nobody act from its page unless there is a token: who opens it there need not be an
// operator.
func (s *Server) accessFor(r *http.Request) access {
	switch {
	case s.cfg.Token != "":
		return accessToken
	case onLoopback(r), onSocket(r):
		return accessOpen
	}
	return accessReadOnly
}

// flagsFor returns the flags with which a command reaches m, one of some mirrors, where r has come.
func flagsFor(r *http.Request, m Mirror, mirrors int) (flags string) {
	at := ""
	switch a := r.Context().Value(http.LocalAddrContextKey).(type) {
	case *net.TCPAddr:
		at = a.String()
	case *net.UnixAddr:
		at = a.Name
	}
	if at != "" && "http://"+at != DefaultURL {
		flags += " -admin " + plaintext.Typed(at)
	}
	if mirrors > 1 {
		flags += " -mirror " + plaintext.Typed(m.Name)
	}
	return plain(flags)
}
