_pp.serialNumber = 'MADEUP0001';
