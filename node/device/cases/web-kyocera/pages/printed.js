_pp.copyBlackWhite = '2600';
_pp.copyFullColor = '900';
_pp.copytotal = '3500';
_pp.printerBlackWhite = '4000';
_pp.printerFullColor = '2100';
_pp.printertotal = '6100';
_pp.faxBlackWhite = '400';
_pp.faxtotal = '400';
