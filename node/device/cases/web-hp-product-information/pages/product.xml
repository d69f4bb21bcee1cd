<ProductInformation>
  <ProductName>HP LaserJet P9001</ProductName>
  <ProductSerialNumber>MADEUP0001</ProductSerialNumber>
  <FirmwareDatecode>20090101</FirmwareDatecode>
</ProductInformation>
