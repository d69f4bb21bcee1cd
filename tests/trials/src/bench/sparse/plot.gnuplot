# $curves has `curves` blocks. Each has a title, and then rows of minutes and per cent.
# The background is transparent, and the colours suit light and dark pages.
set terminal svg size 820,340 font "sans-serif,14" noenhanced name "Search"
grey = "#737d88"
set linetype 1 linecolor rgb "#2f7de1" linewidth 3
set linetype 2 linecolor rgb "#1d9467" linewidth 3
set linetype 3 linecolor rgb "#c46a10" linewidth 3
set linetype 4 linecolor rgb grey linewidth 2

do for [n = 1:curves] {
    stats $curves index n - 1 using 1:2 nooutput
    # The first two curves end close to each other, so the second has its label at its side.
    set label sprintf("%.0f min", STATS_max_x) at STATS_max_x, STATS_max_y center offset (n == 2 ? 4 : 1), (n == 2 ? -0.5 : 0.7) textcolor linetype n
}

set title "Printers found in a simulated, sparse /8, until 95 % are listed" textcolor rgb grey
set xlabel "packets sent, as minutes at the default 500 a second" textcolor rgb grey
set border 3 linecolor rgb grey
set xtics 60 nomirror out textcolor rgb grey
set ytics 25 nomirror out format "%.0f %%" textcolor rgb grey
set yrange [0:100]
set key bottom right samplen 2 textcolor variable

plot for [n = 1:curves] $curves index n - 1 using 1:2 with steps linetype n title columnheader(1)
