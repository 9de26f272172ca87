package v2

import (
	"regexp"
	"strings"
	"testing"
)

// differencesMax is how many known differences there may be: ten, less the three of ctl2.py.
const differencesMax = 7

// difference is a known difference with its reason.
type difference struct {
	reason string
	// is recognizes the difference by the request, and by the responses of etcd and of quorate.
	is func(r request, etcd, quorate string) bool
}

// goJSONError matches the errors of Go's parser of JSON.
var goJSONError = regexp.MustCompile(`end of JSON input|invalid character '|json: cannot unmarshal`)

var differences = []difference{
	{
		"keys are UTF-8: otherwise two keys could look alike in every response, because JSON cannot show their bytes",
		func(_ request, _, quorate string) bool { return strings.Contains(quorate, "the path is no UTF-8") },
	},
	{
		"keys have at most 500 levels: responses nest as deep as keys do, and many JSON parsers refuse more",
		func(_ request, _, quorate string) bool { return strings.Contains(quorate, "has more than 500 levels") },
	},
	{
		"the time that is left is never negative",
		func(_ request, etcd, quorate string) bool {
			return strings.ReplaceAll(etcd, `\"ttl\":-1,`, "") == quorate
		},
	},
	{
		"a quotation mark or an angle bracket in a URL has to be escaped: the HTTP library refuses it",
		func(r request, _, quorate string) bool {
			return strings.ContainsAny(r.path, `"<>`) && quorate == `400 {} ""`
		},
	},
	{
		"a path with an invalid escape also gets the headers for origins: etcd's HTTP library refuses it before they are added",
		func(r request, etcd, _ string) bool { return strings.HasSuffix(etcd, `"400 Bad Request"`) },
	},
	{
		"the body for a member is refused in other words, if it is malformed JSON, or its URL has no scheme and an invalid escape",
		func(r request, etcd, quorate string) bool {
			etcdHead, etcdText, _ := strings.Cut(etcd, "message")
			head, text, _ := strings.Cut(quorate, "message")
			isJSON := strings.Contains(text, "invalid JSON: ") && goJSONError.MatchString(etcdText)
			isURL := strings.Contains(etcdText, "invalid URL escape") && strings.Contains(text, "URL scheme must be")
			return head == etcdHead && (isJSON || isURL)
		},
	},
	{
		"a login without a name is refused: etcd's handler crashes, and the connection ends without a response",
		func(r request, etcd, quorate string) bool {
			return r.login == ":" && strings.HasSuffix(etcd, "EOF") && strings.HasPrefix(quorate, "401")
		},
	},
}

// known returns the reason why the responses may differ. It is empty if there is none.
func known(r request, responses [2]string) string {
	for _, difference := range differences {
		if difference.is(r, responses[0], responses[1]) {
			return difference.reason
		}
	}
	return ""
}

func TestThereAreFewDifferences(t *testing.T) {
	if len(differences) > differencesMax {
		t.Errorf("there are %d known differences, allowed are %d", len(differences), differencesMax)
	}
}
