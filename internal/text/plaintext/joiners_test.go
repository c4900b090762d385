package plaintext_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

func TestLineKeepsTheJoinersOfWordsAndEmoji(t *testing.T) {
	t.Parallel()
	for name, text := range map[string]string{
		"Persian":               "/Plone/کتاب\u200cها/edit",
		"Persian after Latin":   "PDF\u200cها",
		"Persian abbreviation":  "ه\u200d.ش",
		"Sinhala":               "/ශ්\u200dරී-ලංකා",
		"Malayalam, at the end": "അവന്\u200d",
		"family":                "👨\u200d👩\u200d👧",
		"skin tone":             "👩🏽\u200d💻",
		"variation selector":    "🏳\ufe0f\u200d🌈",
		"flag of Wales":         "🏴\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f",
	} {
		if got := plaintext.Line(text); got != text {
			t.Errorf("%s: %+q", name, got)
		}
	}
}

func TestLineEscapesInvisibleCharactersThatSpellNothing(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"ad\u200dmin\u200c":     `ad\u200dmin\u200c`,
		"\u200d":                `\u200d`,
		"\xff\u200d":            `\xff\u200d`,
		"ب\u200c\u200c\u200cب":  "ب\u200c" + `\u200c` + "\u200cب",
		"ب\u202eب\u2066\u200fب": `ب\u202eب\u2066\u200fب`,
		"\u061c\u200c":          `\u061c\u200c`,
		"🏴\U000e0068\U000e007f": `🏴\U000e0068\U000e007f`,
	} {
		if got := plaintext.Line(text); got != want {
			t.Errorf("%+q: %+q, want %+q", text, got, want)
		}
	}
}
