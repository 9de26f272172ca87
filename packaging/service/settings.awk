# Reads settings files as systemd reads an EnvironmentFile, and prints lines NAME="value". They mean the same to systemd and to
# a shell. A later file overrides an earlier one. `-v only=PATTERN` chooses the names.
#
# Two variables describe a unit, as `systemctl show` prints it. UNIT_ENVIRONMENT has the settings that come before the files.
# UNIT_COMMAND is a command line of etcd: its flags are printed as their variables.

function set(name, value) {
    if (!(name in values)) names[++count] = name
    values[name] = value
}

# Splits text at blanks outside of quotes. Returns the number of words.
function split_words(text, words,    n, at, c, quote, inside) {
    for (at = 1; at <= length(text); at++) {
        c = substr(text, at, 1)
        if (quote == "" && c ~ /[ \t\n]/) { inside = 0; continue }
        if (!inside) { inside = 1; words[++n] = "" }
        if (c == "\\") words[n] = words[n] substr(text, ++at, 1)
        else if (c == quote) quote = ""
        else if (quote == "" && c ~ /["']/) quote = c
        else words[n] = words[n] c
    }
    return n
}

function assign(file, name, value) {
    sub(/[ \t]+$/, "", name)
    if (name ~ /^[A-Za-z_][A-Za-z0-9_]*$/) return set(name, value)
    gsub(/[^ -~]/, "?", name)
    printf "%s: the setting \"%s\" is ignored, because that is no name of a variable\n", file, name >"/dev/stderr"
}

# `blanks` are those after an unquoted value so far. They count only if more of the value follows.
function read_file(file,    text, line, at, c, ends, state, name, value, blanks) {
    while ((getline line <file) > 0) text = text line "\n"
    close(file)
    for (at = 1; at <= length(text); at++) {
        c = substr(text, at, 1)
        ends = c == "\n" || c == "\r"
        if (state == "") {
            if (c ~ /[#;]/) state = "comment"
            else if (c !~ /[ \t\r\n]/) { state = "name"; name = c; value = blanks = "" }
        } else if (state == "comment") {
            if (ends) state = ""
        } else if (state == "name") {
            if (ends) state = ""
            else if (c == "=") state = "between"
            else name = name c
        } else if (state == "'" || state == "\"") {
            if (c == state) state = "between"
            else if (c != "\\" || state == "'") value = value c
            else if ((c = substr(text, ++at, 1)) != "\n") value = value (c ~ /["\\`$]/ ? "" : "\\") c
        } else if (ends) {
            assign(file, name, value)
            state = ""
        } else if (c ~ /[ \t]/) {
            if (state == "plain") blanks = blanks c
        } else if (state == "between" && c ~ /["']/) {
            state = c
        } else {
            if (c == "\\" && (c = substr(text, ++at, 1)) ~ /[\r\n]/) c = ""
            state = "plain"; value = value blanks c; blanks = ""
        }
    }
    if (state ~ /between|plain|["']/) assign(file, name, value)
}

function expanded(text,    done, name) {
    while (match(text, /\$[{][A-Za-z0-9_]+[}]|\$[A-Za-z0-9_]+/)) {
        name = substr(text, RSTART, RLENGTH)
        gsub(/[${}]/, "", name)
        done = done substr(text, 1, RSTART - 1) (name in values ? values[name] : "")
        text = substr(text, RSTART + RLENGTH)
    }
    return done text
}

# A shell may come before etcd in the command line, with flags of its own.
function read_flags(command,    words, n, at, name, value, equals) {
    n = split_words(expanded(command), words)
    for (at = 1; at <= n && words[at] !~ /(^|\/)etcd$/; at++) continue
    while (++at <= n) {
        name = words[at]
        if (!sub(/^--?/, "", name)) continue
        if ((equals = index(name, "="))) { value = substr(name, equals + 1); name = substr(name, 1, equals - 1) }
        else value = at < n && words[at + 1] !~ /^-/ ? words[++at] : "true"
        gsub(/-/, "_", name)
        assign("the command line", "ETCD_" toupper(name), value)
    }
}

BEGIN {
    total = split_words(ENVIRON["UNIT_ENVIRONMENT"], given)
    for (i = 1; i <= total; i++) assign("the unit", substr(given[i], 1, index(given[i], "=") - 1), substr(given[i], index(given[i], "=") + 1))
    for (i = 1; i < ARGC; i++) read_file(ARGV[i])
    read_flags(ENVIRON["UNIT_COMMAND"])
    for (i = 1; i <= count; i++) {
        if (names[i] !~ only) continue
        gsub(/["\\`$]/, "\\\\&", values[names[i]])
        printf "%s=\"%s\"\n", names[i], values[names[i]]
    }
}
