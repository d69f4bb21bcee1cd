_pp.f_getPrinterModel = 'ECOSYS M9001cdn';
