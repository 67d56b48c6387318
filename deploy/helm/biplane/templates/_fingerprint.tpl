{{/*
The fingerprint of an encryption key in base64, as `biplane status` prints it. Helm has no BLAKE3,
so this is its derive_key for an input of 32 bytes, which takes one compression. The check
key_rotation of scripts/check-chart compares the result with a node's.
*/}}
{{- define "biplane.fingerprint" -}}
{{- $key := b64dec . }}
{{- $words := list }}
{{- range $at := untilStep 0 32 4 }}
{{- $word := 0 }}
{{- range list 3 2 1 0 }}{{ $word = add (mul $word 256) (index $key (add $at .)) }}{{ end }}
{{- $words = append $words $word }}
{{- end }}
{{- $words = concat $words (list 0 0 0 0 0 0 0 0) }}
{{- /* The hash of the node's FINGERPRINT_CONTEXT; the IV; the counter, the length and the flags. */}}
{{- $state := dict }}
{{- range $at, $word := list
  0x9bd91851 0x1702f50a 0xc4fb96b3 0x2e3b2fe4 0x3d6b1721 0x7f1486f9 0xf27faff5 0xe3c360bc
  0x6a09e667 0xbb67ae85 0x3c6ef372 0xa54ff53a 0 0 32 0x4b
}}
{{- $_ := set $state (printf "%x" $at) $word }}
{{- end }}
{{- range until 7 }}
{{- /* The function G on each column and diagonal, whose four words are named by hex digits. */}}
{{- range $number, $digits := list "048c" "159d" "26ae" "37bf" "05af" "16bc" "278d" "349e" }}
{{- $g := splitList "" $digits }}
{{- range $half, $bits := list (list 16 12) (list 8 7) }}
{{- $word := index $words (add (mul 2 $number) $half) }}
{{- include "biplane.mix" (list $state (index $g 0) (index $g 1) (index $g 3) $word (first $bits)) }}
{{- include "biplane.mix" (list $state (index $g 2) (index $g 3) (index $g 1) 0 (last $bits)) }}
{{- end }}
{{- end }}
{{- $permuted := list }}
{{- range list 2 6 3 10 7 0 4 13 1 11 12 5 9 14 15 8 }}{{ $permuted = append $permuted (index $words .) }}{{ end }}
{{- $words = $permuted }}
{{- end }}
{{- range $at := until 8 }}
{{- $pair := list (get $state (printf "%x" $at)) (get $state (printf "%x" (add $at 8))) }}
{{- regexFindAll ".." (include "biplane.xor" $pair | int64 | printf "%08x") -1 | reverse | join "" }}
{{- end }}
{{- end -}}

{{/*
A quarter of G, from a list of the state, the names of its words x, y and z, a word of the input and
a number of bits: x += y + word, and then z = (z ^ x) rotated right by those bits.
*/}}
{{- define "biplane.mix" -}}
{{- $state := first . }}
{{- $sum := mod (add (get $state (index . 1)) (get $state (index . 2)) (index . 4)) 0x100000000 }}
{{- $mixed := include "biplane.xor" (list (get $state (index . 3)) $sum) | trimPrefix "0b" }}
{{- $cut := sub 32 (last .) | int }}
{{- $_ := set $state (index . 1) $sum }}
{{- $_ := set $state (index . 3) (print "0b" (substr $cut 32 $mixed) (substr 0 $cut $mixed) | int64) }}
{{- end -}}

{{/* The exclusive or of a list of two words, as "0b" and 32 bits. Helm has no bit operations. */}}
{{- define "biplane.xor" -}}
{{- $left := printf "%032b" (first .) }}
{{- $right := printf "%032b" (last .) -}}
0b{{ range until 32 }}{{ if eq (index $left .) (index $right .) }}0{{ else }}1{{ end }}{{ end }}
{{- end -}}
