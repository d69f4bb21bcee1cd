# Each block of $curves has a title, and then rows of nodes and minutes.
# The background is transparent, and the colours suit light and dark pages.
set terminal svg size 820,370 font "sans-serif,14" noenhanced name "Nodes"
grey = "#737d88"
set linetype 1 linecolor rgb "#2f7de1" linewidth 3 pointtype 7
set linetype 2 linecolor rgb "#c46a10" linewidth 3 pointtype 7
set linetype 3 linecolor rgb "#1d9467" linewidth 3 pointtype 7

set title "Minutes until 95 % of a simulated /8's printers are listed, at 500 packets a second" textcolor rgb grey
set xlabel "nodes" textcolor rgb grey
set border 3 linecolor rgb grey
set xtics 1 nomirror out textcolor rgb grey
set ytics nomirror out textcolor rgb grey
set xrange [0.7:6.3]
set yrange [0:*]
set offsets 0, 0, 1.5, 0
set key below horizontal Left reverse samplen 2 width -4 textcolor variable

plot for [n = 1:3] $curves index n - 1 using 1:2 with linespoints linetype n title columnheader(1), \
    for [n = 1:3] $curves index n - 1 using 1:2:(sprintf("%.1f", $2)) with labels offset 0, 0.9 textcolor rgb grey notitle
