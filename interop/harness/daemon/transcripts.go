package daemon

import "testing"

// CompareTranscripts checks that two servers have given the same responses, line by line.
func CompareTranscripts(t *testing.T, theirs, ours []string) {
	t.Helper()
	for number := range max(len(theirs), len(ours)) {
		line := func(transcript []string) string {
			if number < len(transcript) {
				return transcript[number]
			}
			return "nothing"
		}
		if line(theirs) != line(ours) {
			t.Errorf("line %d\netcd:    %s\nquorate: %s", number, line(theirs), line(ours))
		}
	}
	t.Logf("%d responses compared", len(theirs))
}
