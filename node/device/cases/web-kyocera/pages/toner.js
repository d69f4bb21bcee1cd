_pp.Renaming.push(parseInt('80', 10));
_pp.Renaming.push(parseInt('70', 10));
_pp.Renaming.push(parseInt('60', 10));
_pp.Renaming.push(parseInt('50', 10));
