{
  identity: { model_name: "C9001 Series", serial_num: "MADEUP0001" },
  toner_black: { opt: 1, remaining: 80 },
  toner_cyan: { opt: 1, remaining: 70 },
  toner_magenta: { opt: 1, remaining: 60 },
  toner_yellow: { opt: 1, remaining: 50 }
}
