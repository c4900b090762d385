package points

import "testing"

func TestPointThatIsAmbiguousOrEmptiesAMirrorIsRejected(t *testing.T) {
	t.Parallel()
	valid := Format(Point{"a": 5})
	if _, err := Parse(valid); err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{valid + "," + Format(Point{"a": 4}), Format(Point{"a": 0}), "%" + valid, valid + ",b"} {
		if p, err := Parse(text); err == nil {
			t.Errorf("%q is taken for %v", text, p)
		}
	}
}
