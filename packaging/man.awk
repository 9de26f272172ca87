# Turns the help text of one command into the body of a man page. help.sh calls it. It knows the forms of the server, of
# the tools, and of clap. `is_program` is 0 for a subcommand.

function escaped(text) {
    gsub(/\\/, "\\\\e", text)
    gsub(/-/, "\\\\-", text)
    gsub(/…/, "...", text)
    gsub(/'/, "\\\\(aq", text)
    gsub(/`/, "\\\\(ga", text)
    sub(/^\./, "\\\\\\&.", text)
    return text
}

function trimmed(text) {
    sub(/^ +/, "", text)
    sub(/ +$/, "", text)
    return text
}

# Begins a block of the kind "text", "example" or "item". A heading is printed with its first block, so an empty one is left out.
function begin(kind) {
    if (block == "example") print ".EE\n.RE"
    block = kind
    if (kind == "") return
    if (heading != "" && is_program) print ".SS \"" escaped(heading) "\""
    else if (heading != "" && heading !~ /^(Usage|Flags|Options)$/) print ".PP\n" escaped(heading) ":"
    if (kind != "item" && !(heading != "" && is_program)) print ".PP"
    if (kind == "example") print ".RS 4\n.EX"
    heading = ""
}

function item(term, description) {
    begin("item")
    print ".TP\n\\fB" escaped(term) "\\fR"
    if (description != "") print escaped(description)
}

# The page itself has these hints.
/^Use ".*" for / { next }

/^ *$/ {
    if (block == "example") gap = 1
    else block = ""
    next
}

/^[A-Z].*:$/ && length($0) < 40 && $0 !~ /^Example/ || NR > 1 && /^[A-Z][a-z -]* commands$/ {
    begin("")
    heading = $0
    sub(/:$/, "", heading)
    section = heading ~ /[Cc]ommands$/ ? "commands" : heading
    next
}

/^Usage: / {
    item(substr($0, 8), "")
    block = ""
    next
}

{
    line = trimmed($0)
    indent = match($0, /[^ ]/) - 1
    is_option = indent > 0 && indent <= 6 && line ~ /^--?[a-z]/
    is_item = is_option || (indent == 2 && section ~ /^(commands|Usage|Arguments)$/)
}

# Each subcommand has a section of its own, and each has --help.
is_item { is_skipped = !is_program && (section == "commands" || line ~ /^-h, --help/) }
is_skipped && indent > 0 { next }

is_item {
    if (section == "commands") match(line, / +/)
    else match(line, /  +/)
    if (RSTART > 0) item(substr(line, 1, RSTART - 1), substr(line, RSTART + RLENGTH))
    else item(line, "")
    next
}

indent > 0 && block == "item" {
    print escaped(line)
    next
}

indent > 0 {
    if (block != "example") begin("example")
    else if (gap) print ""
    gap = 0
    print escaped(substr($0, 3))
    next
}

{
    is_skipped = 0
    section = ""
    if (block != "text") begin("text")
    # A short line was ended on purpose.
    else if (last_length < 85) print ".br"
    last_length = length(line)
    print escaped(line)
}

END { begin("") }
