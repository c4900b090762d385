//go:build interop

package admin_test

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// browser is a Chromium that chromedriver controls. The few W3C WebDriver requests that it uses
// need no library.
type browser struct {
	t       *testing.T
	session string // the session's URL
}

// newBrowser starts a browser that can reach only this machine.
func newBrowser(t *testing.T) *browser {
	t.Helper()
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatalf("these tests need Debian's packages chromium and chromium-driver: %v", err)
	}
	driver := exec.Command("chromedriver", "--port=0")
	out, err := driver.StdoutPipe()
	if err == nil {
		err = driver.Start()
	}
	if err != nil {
		t.Fatalf("these tests need Debian's packages chromium and chromium-driver: %v", err)
	}
	t.Cleanup(func() {
		driver.Process.Kill()
		driver.Wait()
	})
	var port string
	for lines := bufio.NewScanner(out); port == "" && lines.Scan(); {
		if m := regexp.MustCompile(`successfully on port (\d+)`).FindStringSubmatch(lines.Text()); m != nil {
			port = m[1]
		}
	}
	if port == "" {
		t.Fatal("chromedriver did not print its port")
	}
	go io.Copy(io.Discard, out) // returns when the driver exits
	args := []string{"--headless=new", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-dev-shm-usage", "--disable-sync", "--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1", "--user-data-dir=" + t.TempDir()}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // without it Chromium does not start as root
	}
	b := &browser{t: t, session: "http://127.0.0.1:" + port + "/session"}
	var session struct{ SessionID string }
	b.call("POST", "", map[string]any{"capabilities": map[string]any{"alwaysMatch": map[string]any{
		"browserName": "chrome", "acceptInsecureCerts": true, "timeouts": map[string]int{"script": 130000},
		"goog:chromeOptions": map[string]any{"binary": chromium, "args": args},
		"goog:loggingPrefs":  map[string]string{"browser": "ALL", "performance": "ALL"},
	}}}, &session)
	b.session += "/" + session.SessionID
	t.Cleanup(func() { b.call("DELETE", "", nil, nil) })
	return b
}

// forTest returns the browser for another test, without the page or logs of earlier tests or of the
// start page.
func (b *browser) forTest(t *testing.T) *browser {
	b = &browser{t, b.session}
	b.open("about:blank")
	b.logged("browser")
	b.logged("performance")
	return b
}

func (b *browser) call(method, path string, body, into any) {
	b.t.Helper()
	var text []byte
	if method == "POST" {
		var err error
		if text, err = json.Marshal(body); err != nil {
			b.t.Fatal(err)
		}
	}
	q, err := http.NewRequest(method, b.session+path, bytes.NewReader(text))
	if err != nil {
		b.t.Fatal(err)
	}
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		b.t.Fatalf("browser: %v", err)
	}
	defer r.Body.Close()
	answer := struct{ Value json.RawMessage }{}
	if err := json.NewDecoder(r.Body).Decode(&answer); err != nil || r.StatusCode != http.StatusOK {
		b.t.Fatalf("browser: %s %s: %s %.600s (%v)", method, path, r.Status, answer.Value, err)
	}
	if into != nil {
		if err := json.Unmarshal(answer.Value, into); err != nil {
			b.t.Fatalf("browser: %s: %s: %v", path, answer.Value, err)
		}
	}
}

func (b *browser) open(url string) {
	b.t.Helper()
	b.call("POST", "/url", map[string]string{"url": url}, nil)
}

// run runs a script in the page, and decodes its return value into result unless that is nil.
func (b *browser) run(result any, script string, args ...any) {
	b.t.Helper()
	b.call("POST", "/execute/sync", map[string]any{"script": script, "args": append([]any{}, args...)}, result)
}

// await waits until an expression is true in the page.
func (b *browser) await(expression string) {
	b.t.Helper()
	var last string
	b.call("POST", "/execute/async", map[string]any{"args": []any{}, "script": `
		const done = arguments[0], end = Date.now() + 120000
		const look = () => {
			let ok = false
			try { ok = (() => ` + expression + `)() } catch {}
			if (ok) done('')
			else if (Date.now() > end) done(document.body.innerText)
			else setTimeout(look, 20)
		}
		look()`}, &last)
	if last != "" {
		b.t.Fatalf("timed out waiting for %s; the page:\n%s", expression, last)
	}
}

// awaitText waits until a visible element that matches selector contains text.
func (b *browser) awaitText(selector, text string) {
	b.t.Helper()
	b.await(fmt.Sprintf("[...document.querySelectorAll(%q)].some(e => e.checkVisibility() && e.innerText.includes(%q))", selector, text))
}

// click clicks the first visible element with this text once it is enabled, as a user would.
func (b *browser) click(selector, text string) {
	b.t.Helper()
	b.await(fmt.Sprintf("[...document.querySelectorAll(%q)].some(e => e.innerText.trim() === %q && e.checkVisibility() && !e.disabled)", selector, text))
	var element map[string]string
	b.run(&element, `return [...document.querySelectorAll(arguments[0])].find(e => e.innerText.trim() === arguments[1] && e.checkVisibility())`, selector, text)
	// The driver can leave the element under the bar that stays at the top of the window.
	b.run(nil, `arguments[0].scrollIntoView({block: 'center'})`, element)
	for _, id := range element {
		b.call("POST", "/element/"+id+"/click", struct{}{}, nil)
	}
}

// keys types on the keyboard. \ue004 is Tab, \ue007 Enter, \ue00c Escape.
func (b *browser) keys(text string) {
	b.t.Helper()
	var actions []map[string]string
	for _, r := range text {
		actions = append(actions, map[string]string{"type": "keyDown", "value": string(r)}, map[string]string{"type": "keyUp", "value": string(r)})
	}
	b.call("POST", "/actions", map[string]any{"actions": []any{map[string]any{"type": "key", "id": "keyboard", "actions": actions}}}, nil)
}

// devtools calls a method of the Chrome DevTools Protocol.
func (b *browser) devtools(method string, params map[string]any, into any) {
	b.t.Helper()
	b.call("POST", "/goog/cdp/execute", map[string]any{"cmd": method, "params": params}, into)
}

// setViewport sets the window's width and color scheme. It turns animations off, which are costly to draw
// without a GPU.
func (b *browser) setViewport(width int, scheme string) {
	b.t.Helper()
	b.devtools("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": width < 600}, nil)
	b.devtools("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{
		{"name": "prefers-color-scheme", "value": scheme}, {"name": "prefers-reduced-motion", "value": "reduce"},
	}}, nil)
}

// picture saves the whole page as NAME.png in RAIDSTORAGE_SCREENSHOTS, if that is set.
func (b *browser) picture(name string) {
	b.t.Helper()
	dir := os.Getenv("RAIDSTORAGE_SCREENSHOTS")
	if dir == "" {
		return
	}
	var shot struct{ Data string }
	b.devtools("Page.captureScreenshot", map[string]any{"captureBeyondViewport": true, "optimizeForSpeed": true}, &shot)
	png, err := base64.StdEncoding.DecodeString(shot.Data)
	if err == nil {
		err = os.MkdirAll(dir, 0o755)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, name+".png"), png, 0o644)
	}
	if err != nil {
		b.t.Fatal(err)
	}
}

// logged returns the new messages of a browser log.
func (b *browser) logged(kind string) (messages []string) {
	b.t.Helper()
	var all []struct{ Level, Message string }
	b.call("POST", "/se/log", map[string]string{"type": kind}, &all)
	for _, m := range all {
		messages = append(messages, m.Level+" "+m.Message)
	}
	return messages
}

// wantQuiet fails the test if the page has logged errors, or has sent requests anywhere but to
// address.
func (b *browser) wantQuiet(address string) {
	b.t.Helper()
	for _, m := range b.logged("browser") {
		b.t.Errorf("unexpected message in the browser console: %s", m)
	}
	n := 0
	for _, m := range b.logged("performance") {
		if !strings.Contains(m, `"Network.requestWillBeSent"`) {
			continue
		}
		n++
		var e struct {
			Message struct {
				Params struct{ Request struct{ URL string } }
			}
		}
		_, text, _ := strings.Cut(m, " ")
		if err := json.Unmarshal([]byte(text), &e); err != nil {
			b.t.Fatal(err)
		}
		if url := e.Message.Params.Request.URL; !strings.HasPrefix(url, address+"/") {
			b.t.Errorf("the page asks %s", url)
		}
	}
	if n == 0 {
		b.t.Error("the browser logged no request")
	}
}
