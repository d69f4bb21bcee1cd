_pp.scanCopy = '1400';
_pp.scanBlackWhite = '100';
_pp.scanOther = '700';
